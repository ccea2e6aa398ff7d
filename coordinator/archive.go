package coordinator

import (
	"fmt"

	"chainmail/internal/disk"
)

// A member may run for a while without its data directory, and get its vote back. If the old
// directory is then mounted again, its Raft log lacks entries that the member has acknowledged
// since. With that log, the member could elect a leader that overwrites them. So the log is
// archived together with the store, and the member joins like one that has lost its disk; see
// gate.

// incarnationFile is the file in Config.DataDir that names the last incarnation to use the Raft
// log.
const incarnationFile = "incarnation"

// saveIncarnation records that this process's incarnation uses the Raft log.
func (c *local) saveIncarnation() error {
	if c.cfg.DataDir == "" {
		return nil
	}
	own := fmt.Sprintf("%x", c.cfg.Self.Incarnation)
	if last, err := readLine(c.cfg.DataDir, incarnationFile); last == own || err != nil {
		return err
	}
	if err := writeLine(c.cfg.DataDir, incarnationFile, own); err != nil {
		return c.unwritable(err)
	}
	return nil
}

// archiveName is the name of the archived log. Package store names its archive in the same way.
const archiveName = "retired"

// logDir returns the data directory of a Coordinator. Two files outlive its log, because the member
// must neither form a new cluster, nor serve under a Raft log that was given up.
func logDir(dataDir string) disk.Dir {
	return disk.Dir{FS: disk.OS{}, Path: dataDir, Keep: []string{clusterIDFile, minVersionFile}}
}

// ArchiveLog moves the Raft log to the subdirectory archive.retired of a Coordinator's data directory,
// if an incarnation that has been replaced was the last to use it. If only the store was swapped, the
// log is current, and stays. Call it before Open.
func ArchiveLog(dataDir string, replaced uint64) error {
	if last, err := readLine(dataDir, incarnationFile); last != fmt.Sprintf("%x", replaced) || err != nil {
		return err
	}
	return logDir(dataDir).Archive(archiveName)
}

// finishArchiveLog completes an ArchiveLog that a crash has interrupted.
func finishArchiveLog(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	if err := logDir(dataDir).Recover(); err != nil {
		return fmt.Errorf("archive the outdated Raft log: %w", err)
	}
	return nil
}

// DeleteArchivedLog deletes the directory that ArchiveLog has set aside, if there is one.
func (c *Coordinator) DeleteArchivedLog() error {
	if c.cfg.DataDir == "" {
		return nil
	}
	return logDir(c.cfg.DataDir).DeleteArchive(archiveName)
}

package coordinator

import (
	"cmp"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
)

// Voters that a recovery has left out may return, elect a leader of their old Raft log, and serve
// its keys. Once the new log has declared them lost, nothing that they acknowledge is kept. They do
// not get the new log, and with a leader they ask nobody for a verdict. So every member sends its
// MinVersion in each handshake, and a member whose placement is below it serves nothing.

// minVersionFile is the file in Config.DataDir that holds the MinVersion.
const minVersionFile = "min-version"

// MinVersion is the highest membership.Placement.MinVersion that a member knows, from its own
// placement or from other members. It is safe for concurrent use. The zero value is 0, and is kept
// only in memory.
type MinVersion struct {
	dataDir string
	mu      sync.Mutex // serializes Raise
	version atomic.Uint64
}

// OpenMinVersion reads the MinVersion from a data directory of a Coordinator, which may be "".
func OpenMinVersion(dataDir string) (*MinVersion, error) {
	line, err := readLine(dataDir, minVersionFile)
	if err != nil {
		return nil, err
	}
	version, err := strconv.ParseUint(cmp.Or(line, "0"), 10, 64)
	if err != nil {
		return nil, fmt.Errorf("the file %s in %s is damaged; delete it: %w", minVersionFile, dataDir, err)
	}
	m := &MinVersion{dataDir: dataDir}
	m.version.Store(version)
	return m, nil
}

// Load returns the version.
func (m *MinVersion) Load() uint64 { return m.version.Load() }

// Raise sets a version, and reports whether it is higher than the last one. It saves the version,
// so that a restart does not bring the old log back. If that fails, the version is still set.
func (m *MinVersion) Raise(version uint64) (isHigher bool, err error) {
	if version <= m.Load() { // the usual case must not wait for a write
		return false, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if version <= m.Load() {
		return false, nil
	}
	m.version.Store(version)
	if m.dataDir == "" {
		return true, nil
	}
	return true, writeLine(m.dataDir, minVersionFile, strconv.FormatUint(version, 10))
}

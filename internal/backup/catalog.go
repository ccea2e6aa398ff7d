package backup

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strconv"
	"time"

	"chainmail/internal/backup/destination"
	"chainmail/internal/snapshot"
)

// Backup is what a listing tells about a file.
type Backup struct {
	Number uint64
	Base   uint64 // the Number of its base; 0 for a full backup
	Began  time.Time
	Bytes  int64
	Tag    string // see destination.Entry
	// IsDuringRestore is set if a restore was running or interrupted when it began. Only the trailer tells of
	// one that began later; see snapshot.End.Restoring.
	IsDuringRestore bool
}

const timeInName = "20060102T150405Z"

var (
	namePattern    = regexp.MustCompile(`^(\d+)-(\w+)-(?:full|since-(\d+))(-restoring)?\.snap$`)
	clusterPattern = regexp.MustCompile(`^[0-9a-f]{32}$`)
)

// Name returns the name of the file, without its directory.
func (b Backup) Name() string {
	kind := "full"
	if b.Base != 0 {
		kind = fmt.Sprint("since-", b.Base)
	}
	if b.IsDuringRestore {
		kind += "-restoring"
	}
	return fmt.Sprintf("%010d-%s-%s.snap", b.Number, b.Began.UTC().Format(timeInName), kind)
}

// ParseName is the inverse of Name. It rejects all other names, whose files are not ours.
func ParseName(name string) (b Backup, ok bool) {
	parts := namePattern.FindStringSubmatch(name)
	if parts == nil {
		return b, false
	}
	// After an error, the name that results is another one.
	b.Number, _ = strconv.ParseUint(parts[1], 10, 64)
	b.Began, _ = time.Parse(timeInName, parts[2])
	b.Base, _ = strconv.ParseUint(parts[3], 10, 64)
	b.IsDuringRestore = parts[4] != ""
	return b, b.Name() == name && b.Base < b.Number
}

func isBackup(name string) bool {
	_, ok := ParseName(name)
	return ok
}

// Catalog has the backups in one directory of a destination.
type Catalog struct {
	Dir     string   // the ID of their cluster, or "" if the destination is that directory
	Backups []Backup // the oldest first

	dest   *destination.Destination
	leases []destination.Entry
}

// list returns the backups in dir, and its directories that may have those of clusters.
func list(ctx context.Context, dest *destination.Destination, dir string) (c *Catalog, clusters []string, _ error) {
	entries, err := dest.List(ctx, dir)
	if err != nil {
		return nil, nil, err
	}
	c = &Catalog{Dir: dir, dest: dest}
	for _, e := range entries {
		if b, ok := ParseName(e.Name); ok && !e.IsDir {
			b.Bytes = e.Bytes
			b.Tag = e.Tag
			c.Backups = append(c.Backups, b)
		} else if leasePattern.MatchString(e.Name) {
			c.leases = append(c.leases, e)
		} else if e.IsDir && clusterPattern.MatchString(e.Name) {
			clusters = append(clusters, e.Name)
		}
	}
	slices.SortFunc(c.Backups, func(a, b Backup) int { return cmp.Compare(a.Number, b.Number) })
	return c, clusters, nil
}

// Find returns a catalog for each cluster that has backups in dest, ordered by their newest ones.
// dest may also be the directory of one cluster. Without any backup, it fails with ErrNoBackups.
func Find(ctx context.Context, dest *destination.Destination) ([]*Catalog, error) {
	top, clusters, err := list(ctx, dest, "")
	if err != nil {
		return nil, err
	}
	all := []*Catalog{top}
	for _, id := range clusters {
		c, _, err := list(ctx, dest, id)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	all = slices.DeleteFunc(all, func(c *Catalog) bool { return len(c.Backups) == 0 })
	if len(all) == 0 {
		return nil, fmt.Errorf("%s contains %w", dest.Location, ErrNoBackups)
	}
	slices.SortStableFunc(all, func(a, b *Catalog) int { return a.Newest().Began.Compare(b.Newest().Began) })
	return all, nil
}

// Location returns where the files are.
func (c *Catalog) Location() destination.Location { return c.dest.Join(c.Dir) }

// Newest returns the last backup, or the zero Backup if there is none.
func (c *Catalog) Newest() Backup {
	if len(c.Backups) == 0 {
		return Backup{}
	}
	return c.Backups[len(c.Backups)-1]
}

func (c *Catalog) find(number uint64) (Backup, bool) {
	i, found := slices.BinarySearchFunc(c.Backups, number, func(b Backup, n uint64) int { return cmp.Compare(b.Number, n) })
	if !found {
		return Backup{}, false
	}
	return c.Backups[i], true
}

// Named returns the backup with the given file name. The error matches fs.ErrNotExist.
func (c *Catalog) Named(name string) (Backup, error) {
	named, _ := ParseName(name)
	b, found := c.find(named.Number)
	if !found || b.Name() != name {
		return Backup{}, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return b, nil
}

// Chain returns the files that a restore of b needs, from the full backup to b. It fails if one is missing.
func (c *Catalog) Chain(b Backup) ([]Backup, error) {
	chain := []Backup{b}
	for b.Base != 0 {
		base, found := c.find(b.Base)
		if !found {
			return nil, fmt.Errorf("%s needs backup number %d: %w", chain[0].Name(), b.Base, fs.ErrNotExist)
		}
		b = base
		chain = append(chain, b)
	}
	slices.Reverse(chain)
	return chain, nil
}

// File returns a reader of b's file.
func (c *Catalog) File(ctx context.Context, b Backup) *destination.File {
	return c.dest.File(ctx, c.path(b), b.Bytes)
}

func (c *Catalog) path(b Backup) string { return path.Join(c.Dir, b.Name()) }

// Trailer returns the trailer of b. It fails if that or the header is damaged, or if a file of b's chain is missing.
func (c *Catalog) Trailer(ctx context.Context, b Backup) (snapshot.End, error) {
	if _, err := c.Chain(b); err != nil {
		return snapshot.End{}, err
	}
	info, err := snapshot.Stat(c.File(ctx, b))
	if err != nil {
		return snapshot.End{}, fmt.Errorf("%s: %w", b.Name(), err)
	}
	return info.End, nil
}

// catalogDir is a Catalog as a snapshot.Dir. Its files need not be closed.
type catalogDir struct {
	ctx     context.Context
	catalog *Catalog
}

func (d catalogDir) Open(name string) (snapshot.File, error) {
	b, err := d.catalog.Named(name)
	if err != nil {
		return nil, err
	}
	return d.catalog.File(d.ctx, b), nil
}

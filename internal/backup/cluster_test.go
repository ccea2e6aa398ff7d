package backup

import (
	"bytes"
	"context"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/backup/destination"
	"chainmail/internal/budget"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

var clusterID = strings.Repeat("c", 32)

// cluster is a Member with one key, and its destination in memory.
type cluster struct {
	t         *testing.T
	scheduler *Scheduler
	stop      func()

	mu         sync.Mutex
	placement  membership.Placement
	isDeposed  bool
	skew       time.Duration
	files      map[string][]byte
	writes     map[string]int // by file, for its tag
	bytesRead  int
	isInAmazon bool
	faults     map[string]func() error // by the method of the store
	location   destination.Location
	pages      int // that each save reads before the key
	handovers  int
	dataBytes  int64
}

// withCluster runs f in virtual time, just after the first backup.
func withCluster(t *testing.T, p Policy, f func(*testing.T, *cluster)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := &cluster{t: t, files: map[string][]byte{}, writes: map[string]int{}, faults: map[string]func() error{}}
		c.placement = membership.Placement{ClusterID: clusterID, ClusterVersion: upgrade.Supported().Newest, Base: []ring.Member{{ID: "a"}}}
		c.start(p)
		defer func() { c.stop() }()
		time.Sleep(pollInterval * 3 / 2)
		f(t, c)
	})
}

func (c *cluster) start(p Policy) {
	ctx, cancel := context.WithCancel(c.t.Context())
	c.scheduler = NewScheduler(c, destination.New(c.location, memory{c}), p, hclog.NewNullLogger())
	var running sync.WaitGroup
	running.Go(func() { c.scheduler.Run(ctx) })
	c.stop = func() {
		cancel()
		running.Wait()
	}
}

func (c *cluster) restart() {
	c.stop()
	c.start(c.scheduler.policy)
}

func (c *cluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) catalog() *Catalog {
	catalog, _, _ := list(c.t.Context(), destination.New(destination.Location{}, memory{c}), clusterID)
	return catalog
}

// expect compares the backups with a text that has F for each full one, and i for each other. An r follows
// one from during a restore.
func (c *cluster) expect(want string) {
	c.t.Helper()
	got := ""
	for _, b := range c.catalog().Backups {
		got += map[bool]string{true: "F", false: "i"}[b.Base == 0]
		if b.IsDuringRestore {
			got += "r"
		}
	}
	if got != want {
		c.t.Errorf("got the backups %s, want %s; status %+v", got, want, c.scheduler.Status())
	}
}

func (c *cluster) expectError(want string) {
	c.t.Helper()
	if got := c.scheduler.Status().Error; !strings.Contains(got, want) || want == "" && got != "" {
		c.t.Errorf("got the error %q, want %q", got, want)
	}
}

// edit replaces the file of backup i with the result of f, or deletes it if that is nil.
func (c *cluster) edit(i int, f func([]byte) []byte) {
	catalog := c.catalog()
	c.rot(i, f)
	c.locked(func() { c.writes[catalog.path(catalog.Backups[i])]++ })
}

// rot is like edit, but keeps the tag of the file.
func (c *cluster) rot(i int, f func([]byte) []byte) {
	catalog := c.catalog()
	name := catalog.path(catalog.Backups[i])
	c.locked(func() {
		if c.files[name] = f(c.files[name]); c.files[name] == nil {
			delete(c.files, name)
		}
	})
}

func (c *cluster) inject(method string, fault func() error) {
	c.locked(func() { c.faults[method] = fault })
}

func (c *cluster) ID() string { return "a" }

func (c *cluster) Mux() *peer.Mux { return new(peer.Mux) }

func (c *cluster) To(string) peer.Destination { return nil }

func (c *cluster) IsLeader() (is bool) {
	c.locked(func() { is = !c.isDeposed })
	return is
}

func (c *cluster) Now() (now time.Time) {
	c.locked(func() { now = time.Now().Add(c.skew) })
	return now
}

func (c *cluster) Placement() (p *membership.Placement) {
	c.locked(func() { p = new(c.placement) })
	return p
}

func (c *cluster) CurrentPlacement(context.Context) (membership.Placement, error) {
	return *c.Placement(), nil
}

func (c *cluster) Await(context.Context, func(*membership.Placement) bool) error { return nil }

func (c *cluster) AskOthers(context.Context) []admin.MemberStatus { return nil }

func (c *cluster) TransferLeadership() error {
	c.locked(func() { c.handovers++ })
	return nil
}

func (c *cluster) DataBytes(context.Context) (n int64) {
	c.locked(func() { n = c.dataBytes })
	return n
}

func (c *cluster) Memory() *budget.Account {
	account := new(budget.Account)
	account.SetLimit(8 << 20)
	return account
}

func (c *cluster) ControlDelivery(_ context.Context, cmd membership.DeliveryCommand) error {
	c.locked(func() {
		p := &c.placement
		p.Version++
		p.Delivery.Snapshots = slices.DeleteFunc(slices.Clone(p.Delivery.Snapshots),
			func(s membership.RunningSnapshot) bool { return s.ID == cmd.EndSnapshot })
		if cmd.BackupRetention != nil {
			p.Delivery.BackupRetention = *cmd.BackupRetention
		}
		if cmd.BeginSnapshot != "" {
			p.Delivery.Snapshots = append(p.Delivery.Snapshots, membership.RunningSnapshot{ID: cmd.BeginSnapshot, Version: p.Version})
		}
	})
	return nil
}

func (c *cluster) ReadChanges(_ context.Context, q snapshot.Query) (page snapshot.Page, _ error) {
	c.locked(func() { page.More = q.From.Token < uint64(c.pages) })
	if page.More {
		page.Next.Token = q.From.Token + 1
		return page, memory{c}.do("ReadChanges", func() {})
	}
	page.Keys = []snapshot.Key{{Type: "kv", Key: "k", Pages: map[string][]byte{"": []byte("value")}}}
	return page, memory{c}.do("ReadChanges", func() {})
}

// memory is a destination.Store.
type memory struct{ c *cluster }

func (m memory) do(method string, f func()) error {
	var fault func() error
	m.c.locked(func() { fault = m.c.faults[method] })
	if fault != nil {
		if err := fault(); err != nil {
			return err
		}
	}
	m.c.locked(f)
	return nil
}

func (m memory) List(_ context.Context, dir string) (entries []destination.Entry, err error) {
	err = m.do("List", func() {
		for name := range maps.Keys(m.c.files) {
			if path.Dir(name) == dir {
				entries = append(entries, destination.Entry{Name: path.Base(name), Bytes: int64(len(m.c.files[name])),
					Tag: strconv.Itoa(m.c.writes[name])})
			}
		}
	})
	return entries, err
}

func (m memory) ReadAt(_ context.Context, name string, p []byte, offset int64) error {
	var data []byte
	if err := m.do("ReadAt", func() {
		data = m.c.files[name]
		m.c.bytesRead += len(p)
	}); err != nil {
		return err
	}
	if data == nil {
		return fs.ErrNotExist
	}
	_, err := bytes.NewReader(data).ReadAt(p, offset)
	return err
}

func (m memory) Create(_ context.Context, name string) (destination.Upload, error) {
	return &memoryUpload{memory: m, name: name}, nil
}

func (m memory) Delete(_ context.Context, name string) error {
	return m.do("Delete", func() { delete(m.c.files, name) })
}

func (memory) DeleteUploads(context.Context, string, func(string) bool) error { return nil }

func (memory) Close() {}

func (m memory) IsInAmazon() (is bool) {
	m.c.locked(func() { is = m.c.isInAmazon })
	return is
}

type memoryUpload struct {
	memory
	name string
	data []byte
}

func (u *memoryUpload) Append(_ context.Context, part []byte) error {
	return u.do("Append", func() { u.data = append(u.data, part...) })
}

func (u *memoryUpload) Commit(context.Context) error {
	return u.do("Commit", func() {
		u.c.files[u.name] = u.data
		u.c.writes[u.name]++
	})
}

func (*memoryUpload) Abort(context.Context) error { return nil }

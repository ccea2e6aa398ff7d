package inprocess

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
)

// firstStart is a way to form a cluster, and the member that crashes meanwhile.
type firstStart struct {
	name     string
	founders []string
	joiners  []string
	isManual bool // with the commands bootstrap and join, instead of bootstrap_expect and retry_join
	victim   string
	takesAll bool // all other members crash with it

	from      string // the snapshot with which the cluster begins, if any; see saveValues
	losesDisk bool   // the victim comes back with an empty data directory
}

// crashPoint is a write of a member: the n-th to its Raft log or to the files of its store, or that
// of a small file in its data directory.
type crashPoint struct {
	kind string // "raft", "store", or the path of the file
	n    int
}

func (p crashPoint) isFile() bool { return p.kind != "" && p.n == 0 }

// A member crashes at each write of its first start, of a bootstrap and of a join. A restart is all
// that it needs, and the repetition of a command that has failed.
func TestCrashAtEachWriteOfFirstStart(t *testing.T) {
	abc, a, x := founders, founders[:1], []string{"x"}
	all := []firstStart{
		{name: "only founder", founders: a, victim: "a"},
		{name: "joiner", founders: a, joiners: x, victim: "x"},
		{name: "first founder", founders: abc, victim: "a"},
		{name: "other founder", founders: abc, victim: "b"},
		{name: "all with the first founder", founders: abc, victim: "a", takesAll: true},
		{name: "all with another founder", founders: abc, victim: "b", takesAll: true},
		{name: "all with a joiner", founders: a, joiners: x, victim: "x", takesAll: true},
		{name: "leader of a joiner", founders: a, joiners: x, victim: "a"},
		{name: "manual first founder", founders: abc, victim: "a", isManual: true},
		{name: "manual other founder", founders: abc[:2], victim: "b", isManual: true},
		{name: "manual joiner", founders: a, joiners: x, victim: "x", isManual: true},
		{name: "manual all", founders: abc, victim: "b", isManual: true, takesAll: true},
	}
	kinds := []string{"raft", "store"}[:testenv.ByTier(1, 1, 2)]
	for _, s := range all[:testenv.ByTier(1, 2, testenv.Size(2, len(all)))] {
		t.Run(s.name, func(t *testing.T) {
			for _, kind := range kinds {
				for n := 1; s.run(t, crashPoint{kind, n}).hasCrashed; n++ {
				}
			}
			files := s.run(t, crashPoint{}).files
			if len(files) == 0 {
				t.Error("got no files in the data directory")
			}
			for _, file := range files {
				s.run(t, crashPoint{kind: file})
			}
		})
	}
}

// savedValues is the number of keys in the snapshot of saveValues. They are large enough for an ingestion.
const savedValues = 64

func saveValues(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "values.snap")
	inBubble(t, chainmailtest.Options{Members: 1}, func(t *testing.T, c *chainmailtest.Cluster) {
		for i := range savedValues {
			must(c.Any().KV().Put(t.Context(), fmt.Sprint(i), make([]byte, i%2*60_000+1)))
		}
		must(c.Any().Admin().Save(t.Context(), path, admin.SaveOptions{}))
	})
	return path
}

// A founder loses power, or also its disk, at each write. It needs only a restart.
func TestCrashAtEachWriteOfFounding(t *testing.T) {
	testenv.SkipIfShort(t)
	from, abc := saveValues(t), founders
	all := []firstStart{
		{name: "manual first founder", founders: abc, victim: "a", isManual: true},
		{name: "lost disk", founders: abc, victim: "b", losesDisk: true},
		{name: "all", founders: abc, victim: "a", takesAll: true},
		{name: "manual lost disk", founders: abc, victim: "c", isManual: true, losesDisk: true},
		{name: "lost disk of the first founder", founders: abc, victim: "a", losesDisk: true},
		{name: "only founder", founders: abc[:1], victim: "a"},
	}
	for _, s := range all[:testenv.ByTier(2, 2, len(all))] {
		s.from = from
		t.Run(s.name, func(t *testing.T) {
			for kind, step := range map[string]int{"raft": testenv.ByTier(3, 3, 1), "store": testenv.ByTier(25, 25, 3)} {
				for n := 1 + int(testenv.Seed(t)%uint64(step)); s.run(t, crashPoint{kind, n}).hasCrashed; n += step {
				}
			}
		})
	}
}

// crashRun is one run of a firstStart.
type crashRun struct {
	firstStart
	*chainmailtest.Network
	t              *testing.T
	disks          map[string]*crashingDisk
	hasCrashed     bool
	isOperatorDone bool     // the commands have succeeded, so nobody repeats them
	files          []string // of the victim at the end, without its store
}

func (s firstStart) run(t *testing.T, at crashPoint) *crashRun {
	r := &crashRun{firstStart: s, disks: map[string]*crashingDisk{}}
	t.Run(fmt.Sprint(at.kind, " ", at.n), func(t *testing.T) {
		testenv.VirtualTime(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // see newSupervised
			r.t = t
			r.Network = chainmailtest.NewNetwork(t)
			r.formWithCrash(at)
		})
	})
	return r
}

func (r *crashRun) members() []string { return slices.Concat(r.founders, r.joiners) }

func (r *crashRun) formWithCrash(at crashPoint) {
	ctx, crash := context.WithCancel(waitContext(r.t))
	defer crash()
	for _, id := range r.members() {
		r.disks[id] = newCrashingDisk(r.Dir(id), vfs.NewCrashableMem())
	}
	victim := r.disks[r.victim]
	random := rand.New(rand.NewPCG(testenv.Seed(r.t), uint64(at.n)))
	victim.arm(at, crash, random)
	if at.isFile() { // the member cannot get beyond that write, but it may not stop
		defer time.AfterFunc(5*time.Second, crash).Stop()
	}
	err := r.form(ctx, r.members())
	if at.isFile() {
		victim.crash()
	}
	r.hasCrashed = victim.disarm()
	if r.hasCrashed {
		// After a long pause, the leader has given up on a joiner that has not registered.
		pauses := []time.Duration{0, 5 * time.Second, time.Minute}
		restarted := r.powerCycle(pauses[random.IntN(testenv.ByTier(2, 2, 3))])
		err = r.form(waitContext(r.t), restarted)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.checkRing()
	r.files = victim.smallFiles()
}

// form starts members, and waits until all are ready and have the Raft log.
func (r *crashRun) form(ctx context.Context, ids []string) (err error) {
	for _, id := range ids {
		_, startErr := r.Start(id, func(c *chainmail.Config) { r.configure(id, c) })
		err = errors.Join(err, startErr)
		if ctx.Err() != nil { // it has crashed, and must not talk to the next one
			r.Kill(r.victim)
		}
	}
	if err == nil && r.isManual && !r.isOperatorDone {
		err = r.runCommands(ctx)
		r.isOperatorDone = err == nil
	}
	if err != nil {
		return err
	}
	for _, id := range r.members() {
		if err := r.Node(id).WaitReady(ctx); err != nil {
			return fmt.Errorf("%s is not ready: %w\n%s", id, err, coordinator.Of(r.Node(id)).Placement())
		}
	}
	// A joiner is ready with a placement that it has fetched, and writes its Raft log after that.
	for _, id := range r.members() {
		log := coordinator.Of(r.Node(id))
		for log.Status().Revision < log.Placement().Revision {
			if !syncx.Sleep(ctx, 100*time.Millisecond) {
				return fmt.Errorf("%s does not get the Raft log: %+v", id, log.Status())
			}
		}
	}
	return nil
}

func (r *crashRun) configure(id string, c *chainmail.Config) {
	c.Workers = 1
	c.Logger = testLogger(id)
	machine.Of(c).Disk = r.disks[id]
	if r.isManual {
		return
	}
	c.RetryJoin = hostAddrs(r.founders...)
	if slices.Contains(r.founders, id) {
		c.BootstrapExpect = len(r.founders)
		c.BootstrapFrom = r.from
	}
}

// runCommands does what the commands bootstrap and join do. Both wait for the member's registration.
func (r *crashRun) runCommands(ctx context.Context) error {
	voters := map[string]string{}
	for _, id := range r.founders {
		voters[id] = chainmailtest.Address(id)
	}
	err := coordinator.Of(r.Node("a")).BootstrapFrom(ctx, voters, membership.Source{Location: r.from}, true)
	if err != nil {
		return err
	}
	if r.from != "" { // the load goes on without the command
		return ctx.Err()
	}
	if err := r.Node("a").WaitReady(ctx); err != nil {
		return err
	}
	for _, id := range r.joiners {
		if err := coordinator.Of(r.Node(id)).Join(ctx, hostAddrs("a")); err != nil {
			return err
		}
		if err := r.Node(id).WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// powerCycle kills the members that crash, and returns them after a pause.
func (r *crashRun) powerCycle(pause time.Duration) []string {
	ids := []string{r.victim}
	if r.takesAll {
		ids = r.members()
	}
	for _, id := range ids {
		r.disks[id].crash()
	}
	r.Kill(ids...) // its errors are those of the disks
	for _, id := range ids {
		if r.losesDisk {
			r.disks[id].files = nil
			r.disks[id].image = vfs.NewCrashableMem()
		}
		r.disks[id] = r.disks[id].restore()
	}
	time.Sleep(pause)
	return ids
}

// checkRing checks that all members can be on one ring, and serve the same key.
func (r *crashRun) checkRing() {
	if len(r.joiners) > 0 {
		change(r.t, r.Node("a"), admin.ChangeRequest{Add: r.joiners})
	}
	for i, id := range r.members() {
		if got := member.Of(r.Node(id)).Store.Totals().Types["kv"].Keys; r.from != "" && got != savedValues {
			r.t.Errorf("%s: got %d values, want %d", id, got, savedValues)
		}
		if got, err := r.Node(id).Counter().Add(waitContext(r.t), "n", 1); got != int64(i+1) {
			r.t.Errorf("%s: got the count %d and %v, want %d", id, got, err, i+1)
		}
	}
}

// crashingDisk is the disk of one process. It takes an image of itself at the crash, and confirms no
// later write to a living process. The store is in memory, where it can lose what is not synced.
type crashingDisk struct {
	vfs.FS
	dir   string
	store *vfs.MemFS

	mu      sync.Mutex // held during each write to the Raft log, so that no image has half of one
	at      crashPoint // n counts down
	onCrash func()
	loss    vfs.CrashCloneCfg
	image   *vfs.MemFS        // of the store; nil before the crash
	files   map[string][]byte // the rest of the image, by path
}

func newCrashingDisk(dir string, store *vfs.MemFS) *crashingDisk {
	d := &crashingDisk{dir: dir, store: store, onCrash: func() {}}
	newVolatileDisk(store).mount(&chainmail.Config{DataDir: dir})
	d.FS = errorfs.Wrap(store, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			d.mu.Lock()
			defer d.mu.Unlock()
			d.count("store")
		}
		return nil
	}))
	return d
}

// arm plans the crash. Call it before the member starts.
func (d *crashingDisk) arm(at crashPoint, onCrash func(), random *rand.Rand) {
	d.at = at
	d.onCrash = onCrash
	d.loss = vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * random.IntN(3), RNG: random}
	if at.isFile() { // a directory takes the name under which the file is written
		must(0, os.MkdirAll(filepath.Join(d.dir, at.kind+".new", "obstacle"), 0o700))
	}
}

// disarm cancels the crash, and reports whether it has happened already.
func (d *crashingDisk) disarm() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.at.n = 0
	return d.image != nil
}

func (d *crashingDisk) Space() (free, capacity uint64) { return diskBytes, diskBytes }

func (d *crashingDisk) Write(file string, write func() error) (err error) {
	if file != "raft" { // it takes mu for each change of a file
		err = write()
	}
	d.mu.Lock()
	d.count(file)
	if file == "raft" {
		err = write()
	}
	hasCrashed := d.image != nil
	d.mu.Unlock()
	if hasCrashed {
		time.Sleep(time.Millisecond) // virtual time passes only after the test has killed the member
	}
	return err
}

// count crashes if the next write is the planned one. The caller holds mu.
func (d *crashingDisk) count(kind string) {
	if kind != d.at.kind {
		return
	}
	d.at.n--
	if d.at.n == 0 {
		d.takeImage()
	}
}

func (d *crashingDisk) crash() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.takeImage()
}

// takeImage records what the next process will find. The caller holds mu.
func (d *crashingDisk) takeImage() {
	if d.image != nil {
		return
	}
	d.image = d.store.CrashClone(d.loss)
	d.files = map[string][]byte{}
	for _, path := range d.smallFiles() {
		if b, err := os.ReadFile(filepath.Join(d.dir, path)); err == nil { // it may have been renamed meanwhile
			d.files[path] = b
		}
	}
	if _, err := os.Stat(filepath.Join(d.dir, d.at.kind+".new")); err == nil {
		d.files[d.at.kind+".new"] = []byte("torn")
	}
	d.onCrash()
}

// smallFiles returns the paths of the files in the data directory, which lacks the store.
func (d *crashingDisk) smallFiles() (paths []string) {
	fs.WalkDir(os.DirFS(d.dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			paths = append(paths, path)
		}
		return nil
	})
	return paths
}

// restore returns the disk for the next process.
func (d *crashingDisk) restore() *crashingDisk {
	must(0, os.RemoveAll(d.dir))
	for path, b := range d.files {
		path = filepath.Join(d.dir, path)
		must(0, os.MkdirAll(filepath.Dir(path), 0o700))
		must(0, os.WriteFile(path, b, 0o600))
	}
	return newCrashingDisk(d.dir, d.image)
}

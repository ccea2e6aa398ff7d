package pebble

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"chainmail/engine/store"
	"chainmail/internal/test/testenv"
)

// secret has no repetition, so compression leaves it as it is.
const secret = "zq8v1k3m9x7w2p5n6t4r0yhb"

// purged is a backend in memory, whose time of day the test moves.
type purged struct {
	*Backend
	t       *testing.T
	disk    *vfs.MemFS
	skipped time.Duration
}

func withPurged(t *testing.T, f func(*purged)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p := &purged{t: t, disk: vfs.NewCrashableMem()}
		p.start()
		defer func() { check(t, p.Close()) }()
		f(p)
	})
}

func (p *purged) Wall() time.Time { return time.Now().Add(p.skipped) }

// Space makes each table a part of its own for compactAll. Otherwise one compaction would cover them all.
func (p *purged) Space() (free, capacity uint64) { return 16, 16 }

func (p *purged) start() {
	b, err := Open(Config{Dir: "copies", FS: p.disk, MemoryBytes: 1 << 20, Logger: hclog.NewNullLogger(), Clock: p, Quota: p})
	check(p.t, err)
	p.Backend = b
	p.set("\x00identity", "start") // as a Store does
}

func (p *purged) crash() {
	synctest.Wait()
	left := p.disk.CrashClone(vfs.CrashCloneCfg{})
	check(p.t, p.Close())
	p.disk = left
	p.start()
}

// skip lets d pass, and then enough time for a purge.
func (p *purged) skip(d time.Duration) {
	synctest.Wait()
	p.skipped += d
	time.Sleep(30 * time.Second)
	synctest.Wait()
}

// set deletes the key if value is "".
func (p *purged) set(key, value string) {
	op := store.Op{Key: []byte(key)}
	if value != "" {
		op.Value = []byte(value)
	}
	check(p.t, p.Write(p.t.Context(), &store.Batch{Ops: []store.Op{op}}))
}

// fill writes keys into the span of the secret, so that the tombstone of one key is too few for Pebble to care.
func (p *purged) fill(prefix string) {
	var b store.Batch
	for n := range 100 {
		b.Ops = append(b.Ops, store.Op{Key: fmt.Append(nil, prefix, n), Value: []byte("kept")})
	}
	check(p.t, p.Write(p.t.Context(), &b))
}

// kindsWithSecret returns the kinds of files that contain the secret.
func (p *purged) kindsWithSecret() (kinds []string) {
	synctest.Wait()
	names, err := p.disk.List("copies")
	check(p.t, err)
	for _, name := range names {
		f, err := p.disk.Open("copies/" + name)
		check(p.t, err)
		data, err := io.ReadAll(f)
		check(p.t, err, f.Close())
		if bytes.Contains(data, []byte(secret)) {
			kinds = append(kinds, strings.Trim(name, "-.0123456789"))
		}
	}
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

func (p *purged) wantSecretIn(kinds ...string) {
	p.t.Helper()
	if got := p.kindsWithSecret(); !slices.Equal(got, kinds) {
		p.t.Fatalf("got the secret in %q, want it in %q", got, kinds)
	}
}

func TestOldValuesLeaveAllFilesWithinADay(t *testing.T) {
	toLastLevel := func(p *purged) { check(p.t, compactAll(p.ctx, p.db, 1<<20)) }
	for name, prepare := range map[string]func(*purged){
		"a value in the last level": func(p *purged) {
			p.set("\x10\x00k5", secret)
			p.fill("\x10\x00k0")
			toLastLevel(p)
			p.set("\x10\x00k5", "other")
			p.wantSecretIn("log", "sst")
		},
		"a key that bounds a table": func(p *purged) {
			p.fill("\x10\x00k")
			p.set("\x10\x00"+secret, "claim")
			toLastLevel(p)
			p.set("\x10\x00"+secret, "")
			p.wantSecretIn("MANIFEST", "log", "sst")
		},
		"a tombstone in a table that overlaps no other": func(p *purged) {
			p.fill("\x10\x00k")
			p.set("\x10\x00"+secret, "")
			check(p.t, p.db.Compact(p.ctx, []byte("\x10\x00"), []byte("\x10\x01"), false)) // only moves it
			p.wantSecretIn("MANIFEST", "log", "sst")
		},
		"the end of a long WAL": func(p *purged) {
			p.set("\x10\x00padding", strings.Repeat(" ", 50_000))
			p.set("\x10\x00k", secret)
			p.set("\x10\x00k", "")
			p.wantSecretIn("log")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPurged(t, func(p *purged) {
				p.set("\x11\x00k", "kept")
				prepare(p)
				p.skip(purgeInterval)
				p.wantSecretIn()
				p.crash()
				if got, err := p.Get([]byte("\x11\x00k")); string(got) != "kept" || err != nil {
					t.Errorf("got %q and %v, want the other key as it was", got, err)
				}
			})
		})
	}
}

func TestRestartsDoNotPostponeAPurge(t *testing.T) {
	withPurged(t, func(p *purged) {
		p.set("\x10\x00k", secret)
		p.crash()
		p.set("\x10\x00k", "")
		for range 2 {
			p.skip(purgeInterval / 3)
			p.crash()
		}
		p.wantSecretIn("sst")
		p.skipped += purgeInterval / 3
		time.Sleep(1500 * time.Millisecond)
		if !p.purger.isRunning.Load() {
			t.Fatal("got no purge, want one that the crash interrupts")
		}
		p.crash()
		p.skip(0)
		p.wantSecretIn()
	})
}

func TestClockThatIsSetBackDoesNotPostponeAPurge(t *testing.T) {
	withPurged(t, func(p *purged) {
		p.set("\x10\x00k", secret)
		p.set("\x10\x00k", "")
		p.skip(-100 * purgeInterval)
		p.skip(purgeInterval)
		p.wantSecretIn()
	})
}

func TestStoreWithoutWritesIsNotPurgedAgain(t *testing.T) {
	withPurged(t, func(p *purged) {
		p.skip(purgeInterval)
		before := p.Usage().WrittenBytes
		p.skip(10 * purgeInterval)
		if got := p.Usage().WrittenBytes - before; got != 0 {
			t.Errorf("got %d written bytes, want 0", got)
		}
	})
}

func TestErasureBringsAPurgeForwardBySize(t *testing.T) {
	withPurged(t, func(p *purged) {
		p.set("\x10\x00k", secret)
		erasure := store.Batch{Ops: []store.Op{{Key: []byte("\x10\x00k")}}, HasErasure: true, LiveBytes: 3600 * purgeBytesPerSecond}
		check(p.t, p.Write(p.t.Context(), &erasure))
		p.skip(0)
		p.skip(59 * time.Minute)
		p.wantSecretIn("log")
		p.skip(time.Minute)
		p.wantSecretIn()
	})
}

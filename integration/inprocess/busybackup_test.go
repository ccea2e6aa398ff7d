package inprocess

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

var (
	meters = actor.NewType("meter", actor.Options[struct{ Calls int }]{})
	// useMeter answers with its message. The messages "erase" and "delete" also do that.
	useMeter = actor.Handle(meters, "use", func(ctx context.Context, m *struct{ Calls int }, text string) (string, error) {
		m.Calls++
		switch text {
		case "erase":
			actor.Current(ctx).Erase()
		case "delete":
			actor.Current(ctx).Delete()
		}
		return text, nil
	})
	readMeter = actor.Handle(meters, "read", func(_ context.Context, m *struct{ Calls int }, _ actor.None) (int, error) {
		return m.Calls, nil
	})
)

// busySeries saves snapshots of meters that get calls with idempotency keys.
type busySeries struct {
	snapshotSeries
	calls int
}

func newBusySeries(t *testing.T, o chainmailtest.Options, retention time.Duration) *busySeries {
	o.Types = append(o.Types, meters)
	o.Config = func(_ int, c *chainmail.Config) { c.IdempotencyRetention = retention }
	return &busySeries{snapshotSeries: snapshotSeries{Cluster: chainmailtest.New(t, o), t: t, dir: t.TempDir(), types: []string{"meter"}}}
}

// use calls each of some meters n times.
func (s *busySeries) use(n int, text string, keys ...string) {
	const callers = 32
	first := s.calls
	s.calls += n
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for i := caller; i < n; i += callers {
				for _, key := range keys {
					if _, err := useMeter.Ask(s.t.Context(), s, key, text, rpc.WithIdempotencyKey(fmt.Sprint(first+i))); err != nil {
						s.t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
	time.Sleep(100 * time.Millisecond) // the outcomes move
}

// makeRoom calls a meter until it holds so few outcomes that its next calls move none to records.
func (s *busySeries) makeRoom(key string) {
	q := raw.ListQuery{Type: meters.Name(), Prefix: key, Backup: true}
	for len(must(member.Of(s.Node(0)).List(s.t.Context(), q)).Items[0].Pages) > 60 {
		s.use(20, "", key)
	}
}

// all returns the keys of a full snapshot that is read without runs.
func (s *busySeries) all() (keys []snapshot.Key) {
	for q, more := (raw.SnapshotQuery{Types: s.types}), true; more; {
		page := must(member.Of(s.Node(0)).ReadSnapshot(s.t.Context(), q))
		keys = append(keys, page.Keys...)
		q.From = page.Next
		more = page.More
	}
	return keys
}

func (s *busySeries) recordsRead() (sum int) {
	for i := range s.Len() {
		all := s.Node(i).Admin().Metrics()
		sum += int(all[slices.IndexFunc(all, func(m admin.Metric) bool { return m.Name == "chainmail_store_read_records_total" })].Value)
	}
	return sum
}

// backupCost has the bytes of a file, the keys that were sent for it, and what all stores have read.
type backupCost struct{ bytes, sent, read int }

// next saves a snapshot, and compares it with a full one.
func (s *busySeries) next(name string) ([]snapshot.Key, backupCost) {
	s.t.Helper()
	before := s.recordsRead()
	got, sent := s.save(name, 0)
	cost := backupCost{int(must(os.Stat(filepath.Join(s.dir, name))).Size()), sent, s.recordsRead() - before}
	if want := s.all(); !reflect.DeepEqual(got, want) {
		s.t.Fatalf("%s: got %d keys that differ from the %d of a full snapshot", name, len(got), len(want))
	}
	s.t.Logf("%s: %d keys, %+v", name, len(got), cost)
	return got, cost
}

// expect is like next, and wants at most some percent of each cost of a full snapshot.
func (s *busySeries) expect(name string, full, percent backupCost) {
	s.t.Helper()
	_, got := s.next(name)
	if 100*got.bytes > percent.bytes*full.bytes || 100*got.sent > percent.sent*full.sent || 100*got.read > percent.read*full.read {
		s.t.Errorf("%s: got %+v, want at most %+v percent of %+v", name, got, percent, full)
	}
}

func TestBackupOfBusyKeyCostsWhatHasChanged(t *testing.T) {
	outcomes := testenv.Size(4000, 30_000)
	for _, members := range testenv.ByTier([]int{1}, []int{1}, []int{1, 3}) {
		testenv.VirtualTime(t, func(t *testing.T) {
			s := newBusySeries(t, chainmailtest.Options{Members: members, Replicas: members, Durable: testenv.Nightly}, 0)
			s.use(outcomes, "", "busy")
			s.makeRoom("busy")
			s.Settle()
			_, full := s.next("full")
			s.expect("nothing", full, backupCost{1, 0, 1})
			s.use(1, "", "busy")
			s.expect("one call", full, backupCost{5, 1, 1})
			s.use(outcomes/25, "", "busy")
			s.expect("new records", full, backupCost{12, 8, 120})
		})
	}
}

// In each interval, 1% of the outcomes of each key are new, and 1% expire.
func TestBackupOfStreamCostsWhatHasChanged(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	const intervals, perInterval, interval = 100, 100, 2 * time.Second
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{}, intervals*interval)
		advance := func() {
			end := time.Now().Add(interval)
			s.use(perInterval, "", "a", "b", "c")
			time.Sleep(time.Until(end))
		}
		for range intervals + 2 {
			advance()
		}
		_, full := s.next("full")
		for i := range 6 {
			advance()
			s.expect(fmt.Sprint(i), full, backupCost{5, 5, 150})
		}
	})
}

// Each file of a chain has the keys of a full snapshot, whatever happens to busy keys.
func TestChainOfBusyKeys(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const retention, many = time.Minute, 300
	seen := map[snapshot.Bucket]string{}
	var busy, neighbour string // two keys of one bucket
	for busy == "" {
		neighbour = fmt.Sprint(len(seen))
		b := snapshot.BucketOf(snapshot.Token(snapshot.Key{Type: "meter", Key: neighbour}))
		busy = seen[b]
		seen[b] = neighbour
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{}, retention)
		wantNoKeys := func(name string) {
			t.Helper()
			if _, cost := s.next(name); cost.sent > 2 || cost.bytes > 2000 {
				t.Errorf("%s: got %+v, want no records", name, cost)
			}
		}
		s.use(many/2, "SECRET", busy)
		s.next("small")
		s.use(many, "SECRET", busy)
		saved, _ := s.next("large")
		s.use(many, "", neighbour)
		s.next("neighbour")
		wantNoKeys("nothing")

		s.use(many/2, "SECRET", busy)
		s.next("to be undone")
		for _, k := range saved {
			must(restoretest.Key(t.Context(), s.Node(0), k.Type, k.Key, k.Pages, true))
		}
		s.use(many/2, "SECRET", busy)
		s.next("another branch")

		s.Kill(1)
		wantNoKeys("a member is down")
		s.Restart(1)
		wantNoKeys("a member refills")
		s.Settle()
		s.Change(1, 2)
		wantNoKeys("another ring")

		s.use(1, "erase", busy)
		testenv.Eventually(t, "the records are erased", func() bool { return !hasText(s.all(), "SECRET") })
		if keys, _ := s.next("erased"); hasText(keys, "SECRET") || !hasText(saved, "SECRET") {
			t.Error("the chain has an erased result")
		}
		time.Sleep(retention / 4)
		s.use(many/2, "", neighbour)
		s.use(1, "delete", neighbour)
		s.next("deleted")
		for i := 0; ; i++ {
			time.Sleep(retention / 3)
			if keys, _ := s.next(fmt.Sprint("expiry ", i)); len(keys) <= 2 {
				break
			}
		}
	})
}

// A pinned key has its only records on a member that the ring does not name.
func TestChainOfBusyPinnedKeys(t *testing.T) {
	testenv.SkipIfShort(t)
	pins := actor.NewType("pin", actor.Options[struct{}]{Pinned: true})
	touch := actor.Handle(pins, "touch", func(context.Context, *struct{}, actor.None) (int, error) { return 0, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{Members: 2, Replicas: 1, Types: []actor.Registered{pins}}, 0)
		s.types = []string{pins.Name()}
		for round, calls := range []int{450, 150} {
			for i := range calls * s.Len() {
				must(touch.Ask(t.Context(), s, "k@"+s.Node(i%s.Len()).ID(), actor.None{}, rpc.WithIdempotencyKey(fmt.Sprint(round, i))))
			}
			s.Settle()
			if keys, cost := s.next(fmt.Sprint(round)); round > 0 && (cost.sent == 0 || cost.sent > len(keys)/2) {
				t.Errorf("got %d of %d keys, want only the new ones", cost.sent, len(keys))
			}
		}
	})
}

// A large bucket may have many keys that are not records. It is written whole, except for its runs.
func TestChainOfCrowdedBucket(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	bucketOf := func(name string) snapshot.Bucket {
		return snapshot.BucketOf(protocol.Key{Type: "meter", Name: name}.Token())
	}
	var names []string
	for i, want := int64(0), bucketOf("busy"); len(names) < 300; i++ {
		if name := strconv.FormatInt(i, 36); bucketOf(name) == want {
			names = append(names, name)
		}
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{}, 0)
		s.use(1, "", names...)
		s.next("crowded")
		s.use(1000, "", "busy")
		s.next("records")
		s.use(1, "delete", names[:100]...)
		s.use(200, "", "busy")
		if _, cost := s.next("changed"); cost.sent > len(names)+400 {
			t.Errorf("got %d keys, want those of the bucket, and only the new records", cost.sent)
		}
		if _, cost := s.next("nothing"); cost.bytes > 1000 || cost.sent > 0 {
			t.Errorf("got %+v without a change, want no keys", cost)
		}
	})
}

func hasText(keys []snapshot.Key, text string) bool {
	return slices.ContainsFunc(keys, func(k snapshot.Key) bool {
		for _, data := range k.Pages {
			if bytes.Contains(data, []byte(text)) {
				return true
			}
		}
		return false
	})
}

// A snapshot has the outcome of each call that its actor has counted, although records are written while it is read.
func TestBackupOfBusyKeyUnderLoad(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{Latency: time.Millisecond}, 0)
		self := member.Of(s.Node(0))
		other := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{meters}})
		s.use(10_000, "", "busy") // more than a page of a run
		for i := range 6 {
			var wg sync.WaitGroup
			wg.Go(func() { s.use(1000, "", "busy") })
			time.Sleep(time.Duration(i) * 7 * time.Millisecond)
			id := must(self.BeginSnapshot(t.Context()))
			keys, sent := s.save(fmt.Sprint(i), id)
			must(0, self.EndSnapshot(t.Context(), id))
			wg.Wait()
			outcomes := len(keys) - 1
			for name := range keys[0].Pages {
				if strings.HasPrefix(name, "@outcome/") && !strings.HasPrefix(name, "@outcome/.") {
					outcomes++
				}
			}
			must(restoretest.Key(t.Context(), other.Node(0), keys[0].Type, keys[0].Key, keys[0].Pages, true))
			counted := must(readMeter.Ask(t.Context(), other, "busy", actor.None{}))
			t.Logf("file %d: %d outcomes of %d calls, from %d sent keys", i, outcomes, counted, sent)
			if outcomes < counted || i > 0 && sent > 4000 {
				t.Errorf("file %d: got %d outcomes from %d sent keys, want at least %d from at most 4000", i, outcomes, sent, counted)
			}
		}
		s.next("idle")
	})
}

// Until the upgrade is final, files have whole buckets, which the older binary can restore.
func TestChainOfBusyKeyAcrossAnUpgrade(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t) // it changes upgrade.Features while members run
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	upgrade.Features = released[:upgrade.PartialBuckets]
	testenv.VirtualTime(t, func(t *testing.T) {
		s := newBusySeries(t, chainmailtest.Options{Members: 1, Replicas: 1, Durable: true}, 0)
		s.use(500, "", "busy")
		s.makeRoom("busy")
		s.next("full")
		upgrade.Features = released
		s.Stop(0)
		s.Restart(0)
		s.Settle()
		s.use(1, "", "busy")
		keys, cost := s.next("old format")
		file := must(os.ReadFile(filepath.Join(s.dir, s.last)))
		if cost.sent != len(keys) || !bytes.HasPrefix(file, []byte("chainmail snapshot 4\n")) {
			t.Errorf("got %d of %d keys in a file that begins with %.21q, want all in format 4", cost.sent, len(keys), file)
		}

		must(member.Of(s.Node(0)).Coordinator.FinalizeUpgrade(t.Context()))
		s.Settle()
		base := must(snapshot.Open(filepath.Join(s.dir, s.last)))
		defer base.Close()
		_, err := snapshot.NewSaver(must(s.CurrentPlacement(t.Context())), snapshot.SaveOptions{Base: must(base.Index())})
		if !errors.Is(err, snapshot.ErrBaseVersion) {
			t.Errorf("got %v, want %v", err, snapshot.ErrBaseVersion)
		}
		s.last = ""
		_, full := s.next("full again")
		s.use(1, "", "busy")
		s.expect("new format", full, backupCost{50, 1, 10})
		s.Stop(0)
		s.Restart(0)
		s.use(1, "", "busy")
		if _, cost := s.next("restarted"); cost.sent != 1 {
			t.Errorf("got %d keys after a restart, want only the actor", cost.sent)
		}
	})
}

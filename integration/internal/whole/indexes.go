package whole

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/rpc"
	"chainmail/topic"
)

// indexedState is the state of a key with indexes and a change feed. Each worker writes one, and numbers its writes.
type indexedState struct {
	Name   string // unique; "" deletes the key
	Number int
	TTL    time.Duration
}

// erases reports whether the write is a delete that also erases the key.
func (s indexedState) erases() bool { return s.Name == "" && s.Number%3 == 0 }

// feedSubscriber subscribes to the change feed of the indexed keys.
type feedSubscriber struct {
	Next   map[int]uint64 // by partition
	Broken string         // why events have not come once and in order
}

// indexedProgram has the types for indexed keys in one schema version. The later one has one more index.
type indexedProgram struct {
	typ            *actor.Type[indexedState]
	set            *actor.Method[indexedState, actor.None]
	byName         *actor.UniqueIndex[indexedState, string]
	byOdd          *actor.SecondaryIndex[indexedState, int]
	feed           *topic.Topic[topic.Change[*indexedState]]
	feedSubscriber *actor.Type[feedSubscriber]
	counter        *topic.Handler
}

var (
	indexedPrograms = [...]indexedProgram{newIndexedProgram(0), newIndexedProgram(1)}
	uniqueNames     = []string{"ada", "bob", "cy"}
)

func newIndexedProgram(schema int) (p indexedProgram) {
	o := actor.Options[indexedState]{Idle: 2 * time.Second, SchemaVersion: schema}
	if schema > 0 {
		o.Migrate = func(*actor.PreviousState, *indexedState) error { return nil }
	}
	p.typ = actor.NewType("indexed", o)
	p.set = actor.Handle(p.typ, "set", func(ctx context.Context, c *indexedState, to indexedState) (actor.None, error) {
		*c = to
		if to.erases() {
			actor.Current(ctx).Erase()
		} else if to.Name == "" {
			actor.Current(ctx).Delete()
		} else if actor.ExpireAt(ctx, time.Time{}); to.TTL > 0 {
			actor.ExpireAt(ctx, actor.Now(ctx).Add(to.TTL))
		}
		return actor.None{}, nil
	})
	p.byName = actor.Unique(p.typ, "name", func(c *indexedState) []string { return []string{c.Name} })
	if schema > 0 {
		p.byOdd = actor.Index(p.typ, "odd", func(c *indexedState) []int { return []int{c.Number % 2} })
	}
	p.feed = topic.NewFeed("changes", p.typ, topic.Options{Partitions: 2, Retention: 30 * 24 * time.Hour})
	p.feedSubscriber = actor.NewType("subscriber", actor.Options[feedSubscriber]{})
	p.counter = topic.Handle(p.feed, p.feedSubscriber,
		func(_ context.Context, c *feedSubscriber, e topic.Event[topic.Change[*indexedState]]) error {
			if c.Next == nil {
				c.Next = map[int]uint64{}
			}
			if e.Offset != c.Next[e.Partition] {
				c.Broken = fmt.Sprintf("offset %d of partition %d has come in place of %d", e.Offset, e.Partition, c.Next[e.Partition])
			}
			c.Next[e.Partition] = e.Offset + 1
			return nil
		})
	return p
}

func (p *indexedProgram) types() []actor.Registered {
	return []actor.Registered{p.typ, p.feed, p.feedSubscriber}
}

// indexedLog is what a worker knows of its indexed key.
type indexedLog struct {
	saved map[string][]byte
	// restoredName is the name that a restore may have brought back, until the key has had another one.
	// The key may keep it although it is a duplicate.
	restoredName string
	written      []int // the numbers of the acknowledged writes
	lastErasure  int   // the number of the last acknowledged erasure
}

// minSwapWait is the shortest time after which a write fails because two keys swap unique values.
// It is below minHoldsTimeout of package host, because an owner answers a little before a deadline.
const minSwapWait = 400 * time.Millisecond

// writeIndexed writes, deletes, erases, saves or restores the worker's indexed key. After a write, the indexes
// must have it.
func (w *worker) writeIndexed(n *chainmail.Node) {
	ctx, p, log, began := context.Background(), &indexedPrograms[1], &w.indexed, w.f.phase()
	w.n++
	switch w.rnd.IntN(8) {
	case 0:
		q := raw.ListQuery{Type: p.typ.Name(), Prefix: w.key, Backup: true}
		if page, _ := internalmember.Of(n).List(ctx, q); len(page.Items) > 0 && page.Items[0].Pages["Name"] != nil {
			log.saved = page.Items[0].Pages
		}
		return
	case 1:
		w.restoreIndexed(n)
		return
	}
	to := indexedState{pick(w.rnd, append(uniqueNames[:3:3], "")...), w.n, pick(w.rnd, 0, 0, 0, time.Second)}
	err := w.call(n, "rename", func(ctx context.Context, a actor.Asker) error {
		if isByOperator := to.Name == "" && to.Number%2 == 0 && a == n; isByOperator { // clients may not
			return removeAsOperator(ctx, n, protocol.Key{Type: p.typ.Name(), Name: w.key}, to)
		}
		asked := time.Now()
		_, err := p.set.Ask(ctx, a, w.key, to)
		if call, ok := errors.AsType[*rpc.Error](err); ok && call.AppCode == protocol.AppUnavailable && time.Since(asked) >= minSwapWait {
			return rpc.ErrRejected // two keys have swapped their names
		}
		return err
	})
	if err == nil && to.Name != log.restoredName {
		log.restoredName = ""
	}
	if err == nil && to.erases() {
		log.lastErasure = to.Number
	}
	if err != nil || to.Name == "" {
		return
	}
	log.written = append(log.written, to.Number)
	ctx, done := context.WithTimeout(ctx, time.Second)
	defer done()
	through := pick[actor.Asker](w.rnd, n, w.f.client)
	named, err := keysOf(p.byName.Find(ctx, through, to.Name))
	named = slices.DeleteFunc(named, func(key string) bool { // a restore may bring a name back that another key has by now
		_, wasRestored := w.f.restored.Load(key)
		return key != w.key && (wasRestored || to.Name == log.restoredName)
	})
	if err == nil && to.TTL == 0 && !slices.Equal(named, []string{w.key}) && !w.f.lostSince(phase{}) {
		w.f.found.add("index", "%s has the unique name %s, and the index finds %v", w.key, to.Name, named)
	}
	alike, err := keysOf(p.byOdd.Find(ctx, through, to.Number%2))
	if err == nil && to.TTL == 0 && !slices.Contains(alike, w.key) && !w.f.lostSince(began) {
		w.f.found.add("index", "%s has the number %d, and the new index finds %v", w.key, to.Number, alike)
	}
}

// restoreIndexed overwrites the worker's indexed key with its saved state, which must not undo an erasure.
func (w *worker) restoreIndexed(n *chainmail.Node) {
	typ, log := indexedPrograms[1].typ, &w.indexed
	if log.saved == nil {
		return
	}
	_ = actor.CBOR.Unmarshal(log.saved["Name"], &log.restoredName) // each saved state has one
	w.f.restored.Store(w.key, true)
	w.call(n, "restore", func(ctx context.Context, _ actor.Asker) error {
		return w.f.restoreKey(ctx, n, raw.SavedKey{Type: typ.Name(), Key: w.key, Pages: log.saved}, true)
	})
	ctx, done := context.WithTimeout(context.Background(), time.Second)
	defer done()
	for e, err := range typ.List(ctx, n, w.key) {
		if err == nil && e.State.Number < log.lastErasure && !w.f.lostSince(phase{}) {
			w.f.found.add("erasure", "a restore has brought back write %d of %s, which write %d has erased",
				e.State.Number, w.key, log.lastErasure)
		}
	}
}

// checkRestoredFeed sets the feed back to the old snapshot. It must not get the states that were erased since.
func (f *featureRun) checkRestoredFeed(workers []*worker) {
	feed := indexedPrograms[1].feed
	if f.oldSnapshot == nil || f.lostSince(phase{}) {
		return
	}
	f.restore(f.oldSnapshot, restore.Options{Type: feed.Name(), Overwrite: true})
	f.retry("read the restored feed", dueTimeout, func(ctx context.Context) error {
		for e, err := range feed.ReadBackward(ctx, f.client, nil) {
			if err != nil {
				return err
			}
			isErased := func(w *worker) bool { return w.key == e.Key && e.Value.State.Number < w.indexed.lastErasure }
			if !e.Value.Deleted && !e.Value.Omitted && slices.ContainsFunc(workers, isErased) {
				f.found.add("erasure", "the restored feed has the erased write %d of %s", e.Value.State.Number, e.Key)
			}
		}
		return nil
	})
}

func keysOf[S any, V actor.MapKey](hits func(func(actor.Hit[S, V], error) bool)) (keys []string, _ error) {
	for h, err := range hits {
		if err != nil {
			return nil, err
		}
		keys = append(keys, h.Key)
	}
	return keys, nil
}

// watchedStates is what a watcher of all indexed keys has seen.
type watchedStates struct {
	mu  sync.Mutex
	all map[string]indexedState
}

// watchIndexed keeps a view up to date until ctx ends. A key goes back only with a restore or a loss.
func (f *featureRun) watchIndexed(ctx context.Context, v *watchedStates) {
	highest := map[string]int{}
	for e, err := range indexedPrograms[1].typ.WatchAll(ctx, f.client, "") {
		if err != nil {
			if ctx.Err() == nil {
				f.found.add("watch", "the watcher of all indexed keys has ended: %v", err)
			}
			return
		}
		v.mu.Lock()
		delete(v.all, e.Key)
		if !e.Deleted {
			_, wasRestored := f.restored.Load(e.Key)
			v.all[e.Key] = *e.State
			if e.State.Number < highest[e.Key] && !wasRestored && !f.lostSince(phase{}) {
				f.found.add("watch", "indexed key %s has gone back from %d to %d", e.Key, highest[e.Key], e.State.Number)
			}
			highest[e.Key] = e.State.Number
		}
		v.mu.Unlock()
	}
}

// checkIndexed waits until the watcher, the change feed and its subscriber agree with a listing.
func (f *featureRun) checkIndexed(v *watchedStates, workers []*worker) {
	var err error
	for end := time.Now().Add(dueTimeout); time.Now().Before(end); time.Sleep(2 * time.Second) {
		if err = f.compareIndexed(v, workers); err == nil {
			return
		}
	}
	f.found.add("changes", "%v", err)
}

func (f *featureRun) compareIndexed(v *watchedStates, workers []*worker) error {
	ctx, p, listed := context.Background(), &indexedPrograms[1], map[string]indexedState{}
	for e, err := range p.typ.List(ctx, f.client, "") {
		if err != nil {
			return err
		}
		listed[e.Key] = *e.State
	}
	v.mu.Lock()
	watched := maps.Clone(v.all)
	v.mu.Unlock()
	if !maps.Equal(watched, listed) {
		return fmt.Errorf("the watcher has %v, and a listing %v", watched, listed)
	}
	info, err := p.feed.Describe(ctx, f.client)
	if err != nil || f.lostSince(phase{}) {
		return err
	}
	for e, err := range p.feedSubscriber.List(ctx, f.client, "") {
		if err != nil || e.State.Broken != "" {
			return fmt.Errorf("the subscriber has %+v: %v", e.State, err)
		}
	}
	isBehind := func(x topic.PartitionInfo) bool { return len(x.Subscribers) != 1 || x.Subscribers[0].Lag > 0 }
	if slices.ContainsFunc(info.Partitions, isBehind) {
		return fmt.Errorf("the subscriber does not catch up: %+v", info)
	}
	return f.compareFeed(ctx, listed, workers)
}

// compareFeed checks that the feed has each acknowledged write, in order, and ends with the listed states.
// Those before an erasure have no state.
func (f *featureRun) compareFeed(ctx context.Context, listed map[string]indexedState, workers []*worker) error {
	last, later, numbers := map[string]indexedState{}, map[string]protocol.Stamp{}, map[string][]int{}
	omitted := map[string]int{}
	for e, err := range indexedPrograms[1].feed.ReadBackward(ctx, f.client, nil) {
		if err != nil {
			return err
		}
		stamp, _ := kinds.ParseStamp(e.Value.Stamp)
		next, isEarlier := later[e.Key]
		later[e.Key] = stamp
		if isEarlier && !stamp.Less(next) {
			return fmt.Errorf("the feed has %s of %s before %s", stamp, e.Key, next)
		}
		if e.Value.Omitted {
			omitted[e.Key]++
		}
		if e.Value.Deleted || e.Value.Omitted {
			continue
		}
		if omitted[e.Key] > 0 {
			return fmt.Errorf("the feed has the state of %s of %s, before an erased event", stamp, e.Key)
		}
		numbers[e.Key] = append(numbers[e.Key], e.Value.State.Number)
		if !isEarlier {
			last[e.Key] = *e.Value.State
		}
	}
	for _, w := range workers {
		if err := w.indexed.compare(numbers[w.key], omitted[w.key]); err != nil {
			return fmt.Errorf("the feed of %s: %w", w.key, err)
		}
	}
	if !maps.Equal(last, listed) {
		return fmt.Errorf("the feed ends with %v, and a listing has %v", last, listed)
	}
	return nil
}

// compare checks the acknowledged writes against the numbers in a feed, and its count of events without a state.
func (log *indexedLog) compare(numbers []int, omitted int) error {
	for i, n := range log.written {
		switch isInFeed := slices.Contains(numbers, n); {
		case isInFeed && n < log.lastErasure:
			return fmt.Errorf("it still has the erased write %d", n)
		case !isInFeed && i >= omitted: // an erasure with an unknown outcome may have reached beyond log.lastErasure
			return fmt.Errorf("it lacks write %d", n)
		}
	}
	return nil
}

// removeAsOperator makes the call behind "cluster actors delete" or "cluster actors erase".
func removeAsOperator(ctx context.Context, n *chainmail.Node, key protocol.Key, to indexedState) error {
	q := protocol.Request{Key: key, Method: protocol.DeleteMethod}
	if to.erases() {
		q.Method = protocol.EraseMethod
	}
	_, err := calls.Of(n).Do(ctx, calls.Call{Request: q, Idempotent: true})
	return err
}

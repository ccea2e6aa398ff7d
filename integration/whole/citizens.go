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
	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
	"chainmail/rpc"
	"chainmail/topic"
)

// citizen is the state of a key with indexes and a change feed. Each worker writes one, and numbers its writes.
type citizen struct {
	Name   string // unique; "" deletes the key
	Number int
	TTL    time.Duration
}

// census subscribes to the change feed of the citizens.
type census struct {
	Next   map[int]uint64 // by partition
	Broken string         // why events have not come once and in order
}

// citizenProgram has the types for citizens in one schema version. The later one has one more index.
type citizenProgram struct {
	typ     *actor.Type[citizen]
	set     *actor.Method[citizen, actor.None]
	byName  *actor.UniqueIndex[citizen, string]
	byOdd   *actor.SecondaryIndex[citizen, int]
	feed    *topic.Topic[topic.Change[*citizen]]
	census  *actor.Type[census]
	counter *topic.Handler
}

var (
	citizens     = [...]citizenProgram{newCitizenProgram(0), newCitizenProgram(1)}
	citizenNames = []string{"ada", "bob", "cy"}
)

func newCitizenProgram(schema int) (p citizenProgram) {
	o := actor.Options[citizen]{Idle: 2 * time.Second, SchemaVersion: schema}
	if schema > 0 {
		o.Migrate = func(*actor.PreviousState, *citizen) error { return nil }
	}
	p.typ = actor.NewType("citizen", o)
	p.set = actor.Handle(p.typ, "set", func(ctx context.Context, c *citizen, to citizen) (actor.None, error) {
		if *c = to; to.Name == "" {
			actor.Current(ctx).Delete()
		} else if actor.ExpireAt(ctx, time.Time{}); to.TTL > 0 {
			actor.ExpireAt(ctx, actor.Now(ctx).Add(to.TTL))
		}
		return actor.None{}, nil
	})
	p.byName = actor.Unique(p.typ, "name", func(c *citizen) []string { return []string{c.Name} })
	if schema > 0 {
		p.byOdd = actor.Index(p.typ, "odd", func(c *citizen) []int { return []int{c.Number % 2} })
	}
	p.feed = topic.NewFeed("citizens", p.typ, topic.Options{Partitions: 2, Retention: 30 * 24 * time.Hour})
	p.census = actor.NewType("census", actor.Options[census]{})
	p.counter = topic.Handle(p.feed, p.census, func(_ context.Context, c *census, e topic.Event[topic.Change[*citizen]]) error {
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

func (p *citizenProgram) types() []actor.Registered {
	return []actor.Registered{p.typ, p.feed, p.census}
}

// citizenLog is what a worker knows of its citizen.
type citizenLog struct {
	saved   map[string][]byte
	written []int // the numbers of the acknowledged writes since the last restore, which drops unsent events
}

// minSwapWait is the shortest time after which a write fails because two keys swap unique values.
// It is below minHoldsTimeout of package host, because an owner answers a little before a deadline.
const minSwapWait = 400 * time.Millisecond

// rename writes, deletes, saves or restores the worker's citizen. After a write, the indexes must have it.
func (w *worker) rename(n *chainmail.Node) {
	ctx, p, log, began := context.Background(), &citizens[1], &w.citizen, w.f.phase()
	switch w.n++; w.rnd.IntN(8) {
	case 0:
		if page, _ := n.List(ctx, admin.ListQuery{Type: p.typ.Name(), Prefix: w.key}); len(page.Items) > 0 {
			log.saved = page.Items[0].Pages
		}
		return
	case 1:
		if log.saved != nil {
			log.written = nil
			w.f.restored.Store(w.key, true)
			w.call(n, "restore", func(ctx context.Context, _ actor.Asker) error {
				if _, err := n.Admin().Restore(ctx, p.typ.Name(), w.key, log.saved, true); err != nil {
					return errors.New(err.Error()) // the member may be stopping
				}
				return nil
			})
		}
		return
	}
	to := citizen{pick(w.rnd, append(citizenNames[:3:3], "")...), w.n, pick(w.rnd, 0, 0, 0, time.Second)}
	err := w.call(n, "rename", func(ctx context.Context, a actor.Asker) error {
		asked := time.Now()
		hadTwoSchemas := w.f.hasTwoSchemas.Load()
		_, err := p.set.Ask(ctx, a, w.key, to)
		mayBeBehind := hadTwoSchemas || w.f.hasTwoSchemas.Load()
		if mayBeBehind && to.Name != "" && calls.AppCode(err) == core.AppRetry {
			return rpc.ErrRejected // the unique index is behind
		}
		if call, ok := errors.AsType[*rpc.Error](err); ok && call.AppCode == core.AppUnavailable && time.Since(asked) >= minSwapWait {
			return rpc.ErrRejected // two keys have swapped their names
		}
		return err
	})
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
		return wasRestored && key != w.key
	})
	if err == nil && to.TTL == 0 && !slices.Equal(named, []string{w.key}) && !w.f.lostSince(phase{}) {
		w.f.found.add("index", "%s has the unique name %s, and the index finds %v", w.key, to.Name, named)
	}
	alike, err := keysOf(p.byOdd.Find(ctx, through, to.Number%2))
	if err == nil && to.TTL == 0 && !slices.Contains(alike, w.key) && !w.f.lostSince(began) {
		w.f.found.add("index", "%s has the number %d, and the new index finds %v", w.key, to.Number, alike)
	}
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

// citizenView is what a watcher of all citizens has seen.
type citizenView struct {
	mu  sync.Mutex
	all map[string]citizen
}

// watchCitizens keeps a view up to date until ctx ends. A key goes back only with a restore or a loss.
func (f *fleet) watchCitizens(ctx context.Context, v *citizenView) {
	highest := map[string]int{}
	for e, err := range citizens[1].typ.WatchAll(ctx, f.client, "") {
		if err != nil {
			if ctx.Err() == nil {
				f.found.add("watch", "the watcher of all citizens has ended: %v", err)
			}
			return
		}
		v.mu.Lock()
		if delete(v.all, e.Key); !e.Deleted {
			_, wasRestored := f.restored.Load(e.Key)
			if v.all[e.Key] = *e.State; e.State.Number < highest[e.Key] && !wasRestored && !f.lostSince(phase{}) {
				f.found.add("watch", "citizen %s has gone back from %d to %d", e.Key, highest[e.Key], e.State.Number)
			}
			highest[e.Key] = e.State.Number
		}
		v.mu.Unlock()
	}
}

// checkCitizens waits until the watcher, the change feed and its subscriber agree with a listing.
func (f *fleet) checkCitizens(v *citizenView, workers []*worker) {
	var err error
	for end := time.Now().Add(dueTimeout); time.Now().Before(end); time.Sleep(2 * time.Second) {
		if err = f.compareCitizens(v, workers); err == nil {
			return
		}
	}
	f.found.add("citizens", "%v", err)
}

func (f *fleet) compareCitizens(v *citizenView, workers []*worker) error {
	ctx, p, listed := context.Background(), &citizens[1], map[string]citizen{}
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
	for e, err := range p.census.List(ctx, f.client, "") {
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
func (f *fleet) compareFeed(ctx context.Context, listed map[string]citizen, workers []*worker) error {
	last, later, numbers := map[string]citizen{}, map[string]core.Stamp{}, map[string][]int{}
	for e, err := range citizens[1].feed.ReadBackward(ctx, f.client, nil) {
		if err != nil {
			return err
		}
		stamp, _ := kinds.ParseStamp(e.Value.Stamp)
		next, isEarlier := later[e.Key]
		if later[e.Key] = stamp; isEarlier && !stamp.Less(next) {
			return fmt.Errorf("the feed has %s of %s before %s", stamp, e.Key, next)
		}
		if e.Value.Deleted {
			continue
		}
		if numbers[e.Key] = append(numbers[e.Key], e.Value.State.Number); !isEarlier {
			last[e.Key] = *e.Value.State
		}
	}
	for _, w := range workers {
		if i := slices.IndexFunc(w.citizen.written, func(n int) bool { return !slices.Contains(numbers[w.key], n) }); i >= 0 {
			return fmt.Errorf("the feed lacks write %d of %s", w.citizen.written[i], w.key)
		}
	}
	if !maps.Equal(last, listed) {
		return fmt.Errorf("the feed ends with %v, and a listing has %v", last, listed)
	}
	return nil
}

package report

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/internal/binenc"
	"chainmail/ring"
	"chainmail/rpc"
	"chainmail/transport"
)

const (
	// pageBytes is a soft limit on the total size of the states in a ListPage. Once it is reached,
	// the remaining keys are left for the next page.
	pageBytes = 8 << 20
	// listBytes is the maximum size of one member's answer, because package transport limits
	// answers to 1 MiB. A larger state is fetched in chunks.
	listBytes      = 768 << 10
	minBudgetBytes = 64 << 10
	// listPause is the delay before a retry, after the members' placements differed or too few
	// members answered.
	listPause = 20 * time.Millisecond
	// deafFor is how long a member that did not answer is skipped, provided that the others form
	// majorities.
	deafFor = 5 * time.Second
)

// List returns one page of the keys of a type. The listing is complete: it has every key that
// exists throughout the call. Each item is a consistent state of its key, which a read during the
// call could have returned.
//
// List asks all members for the copies that they hold, and needs answers from a majority of every
// key's replicas. It retries until ctx ends, or for 5 s if ctx has no deadline. Then it fails with
// rpc.ErrUnavailable rather than return an incomplete list.
func (r *Reporter) List(ctx context.Context, q admin.ListQuery) (admin.ListPage, error) {
	if _, bounded := ctx.Deadline(); !bounded {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, core.DefaultTimeout)
		defer done()
	}
	q.Limit = max(q.Limit, 1)
	for try := 0; ; {
		page, after, err := r.page(ctx, q, try)
		switch {
		case err == nil && len(page.Items) == 0 && page.More: // an empty page gives the caller no cursor
			q.After = after
			continue
		case err == nil:
			return page, nil
		}
		var late *errAgain
		if !errors.As(err, &late) {
			return admin.ListPage{}, err
		}
		if !late.soon {
			select {
			case <-time.After(listPause):
			case <-ctx.Done():
			}
			try++
		}
		if ctx.Err() != nil {
			return admin.ListPage{}, &rpc.Error{Class: rpc.ErrUnavailable, Cause: ctx.Err(), Type: q.Type, Key: q.Prefix + "*", Method: "list", Version: r.Log.Placement().Version, Text: late.why}
		}
	}
}

// errAgain is a retryable error: the members have to be asked again.
type errAgain struct {
	why  string
	soon bool // retry immediately
}

func (e *errAgain) Error() string { return e.why }

func again(format string, args ...any) error { return &errAgain{why: fmt.Sprintf(format, args...)} }

// page makes one attempt to build a ListPage. after is the last key name that it examined.
func (r *Reporter) page(ctx context.Context, q admin.ListQuery, try int) (out admin.ListPage, after string, err error) {
	c, err := r.census(q.Type)
	if err != nil {
		return out, "", err
	}
	c.wait = fanTimeout << min(try, 5)
	if err := r.askAll(ctx, c, q); err != nil {
		return out, "", err
	}
	names, after, more := c.names()
	size := 0
	for len(names) > 0 && len(out.Items) < q.Limit && size < pageBytes {
		some := names[:min(len(names), fetchTogether, q.Limit-len(out.Items))]
		names = names[len(some):]
		items, err := r.items(ctx, c, q, some)
		if err != nil {
			return out, "", err
		}
		for _, x := range items {
			if x.Pages == nil || q.Member != "" && q.Member != x.Member {
				continue
			}
			out.Items = append(out.Items, x)
			for name, data := range x.Pages {
				size += core.PageSize(name, data)
			}
		}
		if len(names) > 0 {
			after = some[len(some)-1]
		}
	}
	out.More = more || len(names) > 0
	return out, after, nil
}

// fetchTogether is the maximum number of states that are fetched concurrently. A state needs a
// separate fetch if it is large or its replicas disagree. Each may take more than 8 MiB.
const fetchTogether = 4

// items returns an Item for each name. Its Pages is nil if the key does not exist.
func (r *Reporter) items(ctx context.Context, c *census, q admin.ListQuery, names []string) ([]admin.Item, error) {
	out, errs := make([]admin.Item, len(names)), make([]error, len(names))
	var wg sync.WaitGroup
	ctx, done := context.WithTimeout(ctx, c.wait) // time out and retry: a key may be busy for long, but its replicas soon agree
	defer done()
	for i, name := range names {
		k := core.Key{Type: q.Type, Name: name}
		x := &out[i]
		x.Key = name
		sets := c.sets(k)
		if len(sets) > 0 {
			x.Member = c.of.Owner(q.Type, sets[0])
		}
		have, member := c.agreed(name, sets)
		if x.Stamp, x.Pages = have.stamp, have.pages; x.Pages == nil {
			wg.Go(func() { x.Stamp, x.Pages, errs[i] = r.fetch(ctx, c, k, q.Backup, have.stamp, member) })
		}
	}
	wg.Wait()
	return out, errors.Join(errs...)
}

// census collects the members' answers for one attempt to list the keys of a type.
type census struct {
	*rings
	typ  string
	wait time.Duration // timeout of each request
	said map[string]*said
	why  map[string]string // by member ID: why it has no answer in said
}

// said is one member's answer to kindCopies.
type said struct {
	core.Standing
	more   bool
	next   string // with more: the list continues after this name
	copies map[string]copied
}

// copied is one member's copy of a key.
type copied struct {
	stamp string
	pages map[string][]byte // nil if another member is to send them, or they are too large
}

func (r *Reporter) census(typ string) (*census, error) {
	p := r.Log.Placement()
	if len(p.Base) == 0 { // this member may still be replaying its Raft log while others serve the keys
		return nil, again("member %s does not know yet which members hold keys", r.ID)
	}
	rs, err := r.ringsOf(p)
	if err != nil {
		return nil, err
	}
	return &census{rings: rs, typ: typ, said: map[string]*said{}, why: map[string]string{}}, nil
}

// askAll asks the members for their copies. It fails if too few of them have answered.
func (r *Reporter) askAll(ctx context.Context, c *census, q admin.ListQuery) error {
	ids, without := r.asked(c)
	ask := binenc.Append(binenc.Append(binenc.Append(nil, q.Type), q.Prefix), q.After)
	ask = binary.AppendUvarint(ask, uint64(q.Limit))
	ask = binary.AppendUvarint(ask, uint64(min(max(pageBytes/max(len(ids), 1), minBudgetBytes), listBytes)))
	ask = appendBool(ask, q.Backup)
	for _, id := range without {
		ask = binenc.Append(ask, id)
	}
	ctx, done := context.WithTimeout(ctx, c.wait)
	defer done()
	var mu sync.Mutex
	var wg sync.WaitGroup
	silent, closed := false, false
	for _, id := range ids {
		wg.Go(func() {
			b, err := r.request(ctx, id, kindCopies, ask)
			var x *said
			if err == nil {
				x, err = parseSaid(b)
			}
			if err == nil && x.Version < c.of.Version {
				err = fmt.Errorf("it does not know placement version %d yet", c.of.Version)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				r.deaf.Store(id, time.Now().Add(deafFor))
				c.why[id], silent = err.Error(), true
				// Both errors mean that this member is closing. The transport is checked too,
				// because a member that has left the ring does not ask its own engine.
				closed = closed || errors.Is(err, engine.ErrClosed) || errors.Is(err, transport.ErrClosed)
				return
			}
			r.deaf.Delete(id)
			c.said[id] = x
		})
	}
	wg.Wait()
	if closed {
		return rpc.ErrClosed
	}
	for id, x := range c.said {
		if x.Version > c.of.Version {
			return again("member %s does not know placement version %d yet, which %s has", r.ID, x.Version, id)
		}
	}
	if err := c.checkMajorities(c.counts); err != nil {
		r.deaf.Clear() // the skipped members are needed after all
		return err
	}
	if silent { // retry, so that others send the pages expected from the silent members
		return &errAgain{why: "some members did not answer", soon: true}
	}
	return nil
}

// asked splits the members that hold keys into those to ask and those to skip. It skips members
// that are down. It also skips those that recently failed to answer, if the rest still form
// majorities.
func (r *Reporter) asked(c *census) (ids, without []string) {
	var deaf []string
	for _, m := range c.of.Members {
		until, silent := r.deaf.Load(m.ID)
		switch {
		case !c.of.Places(m.ID) && !c.of.Keeps(m.ID):
		case m.Down:
			without = append(without, m.ID)
			c.why[m.ID] = "it is down"
		case silent && time.Now().Before(until.(time.Time)):
			deaf = append(deaf, m.ID)
		default:
			ids = append(ids, m.ID)
		}
	}
	if len(deaf) > 0 && c.checkMajorities(func(id string, _ bool) bool { return slices.Contains(ids, id) }) != nil {
		return append(ids, deaf...), without
	}
	return ids, append(without, deaf...)
}

// counts reports whether a member counts toward a majority: it has answered, and has filled its
// ranges. gains means that it becomes a replica only through the active step, so it must also have
// filled the ranges that it gains.
func (c *census) counts(id string, gains bool) bool {
	x := c.said[id]
	return x != nil && x.Holds && (!gains || x.Gained)
}

// sets returns the replica sets of a key that each need a majority: the set on the base ring and,
// in the switch stage, also the set on the next ring.
func (c *census) sets(k core.Key) [][]string {
	if c.of.Count(k.Type) == membership.Pinned {
		return [][]string{{core.PinnedTo(k)}}
	}
	return c.setsAt(ring.KeyToken(c.of.Ring.Hash, k.Type, k.Name))
}

func (c *census) setsAt(t ring.Token) [][]string {
	sets := [][]string{c.base.Replicas(t, c.of.Count(c.typ))}
	if c.of.Stage == membership.StageSwitch {
		sets = append(sets, c.next.Replicas(t, membership.CountOf(c.of.NextReplicas(), c.typ)))
	}
	return sets
}

// majority reports whether agrees is true for a majority of each set.
func majority(sets [][]string, agrees func(id string, gains bool) bool) bool {
	for _, set := range sets {
		n := 0
		for _, id := range set {
			if agrees(id, !slices.Contains(sets[0], id)) {
				n++
			}
		}
		if n < core.W(len(set)) {
			return false
		}
	}
	return true
}

// checkMajorities returns an error unless counts is true for a majority of the replicas of every
// possible key of the type. Otherwise the listing could miss keys.
func (c *census) checkMajorities(counts func(id string, gains bool) bool) error {
	var silent []string
	pinned := c.of.Count(c.typ) == membership.Pinned
	for _, m := range c.of.Members {
		if (c.of.Places(m.ID) || c.of.Keeps(m.ID)) && !counts(m.ID, !pinned && !membership.In(c.of.Base, m.ID)) {
			why := c.why[m.ID]
			if why == "" {
				why = "it has not copied all of its keys yet"
			}
			silent = append(silent, m.ID+" ("+why+")")
		}
	}
	if len(silent) == 0 {
		return nil
	}
	if !pinned && c.covered(counts) {
		return nil
	}
	return again("keys may be missing in the list, because too few of their replicas have answered: not %s", strings.Join(silent, ", "))
}

// covered reports whether counts is true for a majority of the replicas of every range.
func (c *census) covered(counts func(id string, gains bool) bool) bool {
	for _, l := range []ring.Layout{c.base, c.next} {
		for _, a := range l.Arcs() {
			if !majority(c.setsAt(a.Hi), counts) {
				return false
			}
		}
	}
	return true
}

// names returns the sorted union of the key names in all answers. If some answers were truncated,
// more is true and the result stops at last, the lowest name at which one was cut off.
func (c *census) names() (names []string, last string, more bool) {
	all := map[string]struct{}{}
	for _, x := range c.said {
		for name := range x.copies {
			all[name] = struct{}{}
		}
		if x.more && (!more || x.next < last) {
			last, more = x.next, true
		}
	}
	if more {
		maps.DeleteFunc(all, func(name string, _ struct{}) bool { return name > last })
	}
	return slices.Sorted(maps.Keys(all)), last, more
}

// agreed returns the copy of a key that a majority of its replicas has, and a member that has it.
// Such a copy is committed, and nothing newer was committed before the members were asked. The
// result is zero if there is no such majority.
func (c *census) agreed(name string, sets [][]string) (have copied, member string) {
	for id, x := range c.said {
		mine, listed := x.copies[name]
		same := func(id string, gains bool) bool {
			return c.counts(id, gains) && c.said[id].copies[name].stamp == mine.stamp
		}
		if listed && (mine.pages != nil || member == "") && majority(sets, same) {
			have, member = mine, id
		}
	}
	return have, member
}

// copiesHere handles kindCopies. It lists this member's copies. The answer has these parts:
//
//	standing   version, then 1 or 0 for Holds and for Gained
//	more       1 or 0; with 1, the name after which the list continues
//	copies     name, stamp, and 1 with the pages or 0 without
func (r *Reporter) copiesHere(ctx context.Context, payload []byte) ([]byte, error) {
	q := binenc.NewReader(payload)
	typ, prefix, after, limit, budget, requests := q.Text(), q.Text(), q.Text(), int(min(q.Number(), 1<<16)), int(min(q.Number(), listBytes)), q.Number() == 1
	var without []string
	for q.More() {
		without = append(without, q.Text())
	}
	if q.Bad() {
		return nil, errTexts
	}
	var standing core.Standing
	var out []byte
	n, full := 0, false
	for first, more := true, true; more && !full; first = false {
		l, err := r.Engine.Copies(ctx, typ, prefix, after, limit-n, without)
		if err != nil {
			return nil, err
		}
		if first {
			standing = l.Standing
		}
		standing = standing.And(l.Standing)
		for _, x := range l.Copies {
			before := len(out)
			out = binenc.Append(binenc.Append(out, x.Key.Name), x.Stamp.String())
			if bare := len(out); x.Pages != nil && pagesSize(x.Pages, requests) <= budget {
				out = appendPages(append(out, 1), x.Pages, requests)
			} else {
				out = append(out[:bare], 0)
			}
			if n > 0 && len(out) > budget {
				out, full = out[:before], true
				break
			}
			n, after = n+1, x.Key.Name
		}
		if !full {
			after, more = l.Next, l.More
			full = more && n >= limit
		}
	}
	head := appendBool(appendBool(binary.AppendUvarint(nil, standing.Version), standing.Holds), standing.Gained)
	if head = appendBool(head, full); full {
		head = binenc.Append(head, after)
	}
	return append(head, out...), nil
}

func pagesSize(ps []core.Page, requests bool) (n int) {
	for _, p := range ps {
		if listed(p.Name, requests) {
			n += core.PageSize(p.Name, p.Data)
		}
	}
	return n
}

func parseSaid(b []byte) (*said, error) {
	in := binenc.NewReader(b)
	x := &said{Standing: core.Standing{Version: in.Number(), Holds: in.Number() == 1, Gained: in.Number() == 1}, copies: map[string]copied{}}
	if x.more = in.Number() == 1; x.more {
		x.next = in.Text()
	}
	for in.More() {
		name, has := in.Text(), copied{stamp: in.Text()}
		if in.Number() == 1 {
			has.pages = in.Pages()
		}
		x.copies[name] = has
	}
	if in.Bad() {
		return nil, errTexts
	}
	return x, nil
}

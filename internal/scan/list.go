package scan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/due"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
	"chainmail/ring"
	"chainmail/rpc"
	"chainmail/transport"
)

var (
	// retryBackoff is the pause before a retry, after the members' placements differed or too few answered.
	retryBackoff = syncx.Backoff{First: 20 * time.Millisecond, Max: 160 * time.Millisecond}
	// timeoutBackoff is how long an attempt waits for a member. It grows, so that slow members succeed in the end.
	timeoutBackoff = syncx.Backoff{First: requestTimeout, Max: 32 * requestTimeout}
)

const (
	// minAnswerBytes is the least that each member may send, however many are asked.
	minAnswerBytes = 64 << 10
	// unresponsiveTTL is how long a member that did not answer is skipped, provided that the others
	// form majorities.
	unresponsiveTTL = 5 * time.Second
)

// List returns one page of the keys of a type. The listing is complete: it has every key that
// exists throughout the call. Each item is a consistent state of its key, which a read during the
// call could have returned.
//
// List asks all members for the copies that they hold, and needs answers from a majority of every
// key's replicas. It retries until ctx ends, or for 5 s if ctx has no deadline. Then it fails with
// rpc.ErrUnavailable rather than return an incomplete list.
func (r *Scanner) List(ctx context.Context, q raw.ListQuery) (raw.ListPage, error) {
	return r.list(ctx, listQuery{ListQuery: q, index: protocol.ByName})
}

// Scan returns one page of the keys of a type, by name as List does, by token, or by a range of values in a
// secondary index. It then has every key that has a value in the range throughout the call. It is
// unavailable until a majority of every key's replicas has built the index.
func (r *Scanner) Scan(ctx context.Context, q calls.ListQuery) (raw.ListPage, error) {
	if q.IsByToken {
		return r.scanByToken(ctx, q)
	}
	list := listQuery{ListQuery: raw.ListQuery{Type: q.Type, Prefix: q.Prefix, After: q.After, Limit: q.Limit},
		index: protocol.ByName, method: q.Method, metadata: q.Metadata}
	if q.Index != "" {
		list.index = protocol.ByTerm
		list.secondary = q.Index
		list.Prefix = q.Index + "/"
		start, end := protocol.Term(q.Index, q.From), protocol.TermEnd(protocol.Term(q.Index, q.To))
		if q.Direction == protocol.Backward {
			start, end = end, start
		}
		if q.After == "" || q.Direction.Compare(q.After, start) < 0 {
			list.After = start
		}
		list.before = end
		list.direction = q.Direction
	}
	return r.list(ctx, list)
}

// listQuery says which keys to list, and from which of the store's indexes. The entries of that
// index must be in name order.
type listQuery struct {
	raw.ListQuery
	index            protocol.Index
	secondary        string // with protocol.ByTerm: the name of the secondary index
	before           string // see protocol.CopyQuery
	direction        protocol.Direction
	method, metadata string // see copiesQuery
}

func (r *Scanner) list(ctx context.Context, q listQuery) (out raw.ListPage, err error) {
	q.Limit = max(q.Limit, 1)
	failure := rpc.Error{Type: q.Type, Key: q.Prefix + "*", Method: "list"}
	err = r.retry(ctx, failure, func(ctx context.Context, try int) error {
		if !permitOf(ctx).acquire(ctx) {
			return retryLater("member %s serves too many listings; ask for fewer at a time", r.ID)
		}
		for {
			page, after, err := r.page(ctx, q, try)
			if err != nil {
				return err
			}
			if len(page.Items) > 0 || !page.More {
				out = page
				return nil
			}
			q.After = after // an empty page would give the caller no cursor
		}
	})
	return out, err
}

// retry calls attempt while that returns a retryError. When ctx ends, it returns failure with the
// class rpc.ErrUnavailable and the last reason.
func (r *Scanner) retry(ctx context.Context, failure rpc.Error, attempt func(context.Context, int) error) error {
	if _, bounded := ctx.Deadline(); !bounded {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, protocol.DefaultTimeout)
		defer done()
	}
	why := ""
	for try := 0; ; {
		err := attempt(ctx, try)
		var retry *retryError
		if !errors.As(err, &retry) {
			return err
		}
		if deadline, _ := ctx.Deadline(); why == "" || time.Now().Before(deadline) { // otherwise the reason is the deadline
			why = retry.why
		}
		// An immediate retry skips the silent members, so it needs no pause and no longer timeout.
		if !retry.immediately {
			permitOf(ctx).release()
			syncx.Sleep(ctx, retryBackoff.Delay(try))
			try++
		}
		if ctx.Err() != nil {
			failure.Class = rpc.ErrUnavailable
			failure.Cause = ctx.Err()
			failure.Version = r.Log.Placement().Version
			failure.Text = why
			return &failure
		}
	}
}

// retryError means that an attempt to list keys has failed, and the members have to be asked
// again.
type retryError struct {
	why         string
	immediately bool // retry immediately
}

func (e *retryError) Error() string { return e.why }

func retryLater(format string, args ...any) error {
	return &retryError{why: fmt.Sprintf(format, args...)}
}

// page makes one attempt to list the next batch of keys from the members' copies. It also returns
// the last key name that it examined.
func (r *Scanner) page(ctx context.Context, q listQuery, try int) (out raw.ListPage, after string, err error) {
	c, err := r.newListAttempt(try, q.Type)
	if err != nil {
		return out, "", err
	}
	if err := checkIndex(r.Caller, c.placement, q); err != nil {
		return out, "", err
	}
	if err := r.askAll(ctx, c, q); err != nil {
		return out, "", err
	}
	names, after, more := c.names(q.direction)
	size := 0
	for len(names) > 0 && len(out.Items) < q.Limit && size < calls.MaxPageBytes {
		// Each key may need a large fetch, so take no more than the page has room for.
		some := names[:min(len(names), maxConcurrentFetches, q.Limit-len(out.Items))]
		names = names[len(some):]
		items, err := r.items(ctx, c, q, some)
		if err != nil {
			return out, "", err
		}
		for _, x := range items {
			if !q.matches(&x) || q.Member != "" && q.Member != x.Member {
				continue
			}
			out.Items, size = append(out.Items, x), size+itemSize(&x)
		}
		// The cursor must not pass names that have not been examined.
		if len(names) > 0 {
			after = some[len(some)-1]
		}
	}
	out.More = more || len(names) > 0
	return out, after, nil
}

// matches reports whether a key belongs in the listing: it exists or, in a query of a secondary
// index, still has the indexed value. Stale replicas may list keys that do not.
func (q *listQuery) matches(x *raw.Item) bool {
	if q.index != protocol.ByTerm {
		return len(x.Pages) > 0
	}
	term, _ := protocol.SplitEntry(x.Key)
	_, hasTerm := x.Pages[protocol.TermPrefix+term]
	return hasTerm
}

func itemSize(x *raw.Item) (n int) {
	for name, data := range x.Pages {
		n += protocol.PageSize(name, data)
	}
	return n
}

// maxConcurrentFetches is the maximum number of states that are fetched concurrently. A state needs a
// separate fetch if it is large or its replicas disagree. Each may take more than 8 MiB.
const maxConcurrentFetches = 4

// items returns the committed state of each named key for a listing, and fetches it if the
// members' answers did not have it. Item.Pages is empty if the key does not exist.
func (r *Scanner) items(ctx context.Context, c *listAttempt, q listQuery, names []string) ([]raw.Item, error) {
	out, found := make([]raw.Item, len(names)), make([]foundKey, len(names))
	for i, name := range names {
		k := q.index.KeyOf(protocol.Key{Type: q.Type, Name: name})
		out[i].Key = name
		sets := c.replicaSets(k)
		if len(sets) > 0 {
			out[i].Member = c.placement.OwnerAt(k.Token(), q.Type, sets[0])
		}
		found[i].position.Key = k
		found[i].agreed, found[i].member = c.agreed(name, sets)
	}
	copies, err := r.complete(ctx, c, q, found)
	for i, x := range copies {
		out[i].Stamp = x.stamp
		out[i].Pages = x.pages
	}
	return out, err
}

// isComplete reports whether an agreed copy can be returned without further requests.
func (c *listAttempt) isComplete(x replicaCopy) bool {
	return x.pages != nil && !c.mayHaveExpired(x.pages)
}

// complete returns the committed copy of each key. It concurrently fetches those that are large,
// disputed or perhaps expired.
func (r *Scanner) complete(ctx context.Context, c *listAttempt, q listQuery, keys []foundKey) ([]replicaCopy, error) {
	out, errs := make([]replicaCopy, len(keys)), make([]error, len(keys))
	var wg sync.WaitGroup
	// Time out and retry: a key may be busy for long, but its replicas soon agree.
	ctx, done := context.WithTimeout(ctx, c.wait)
	defer done()
	for i, found := range keys {
		out[i] = found.agreed
		if c.isComplete(found.agreed) {
			continue
		}
		wg.Go(func() {
			k, x := found.position.Key, &out[i]
			if x.pages == nil {
				x.stamp, x.pages, errs[i] = r.fetch(ctx, c, k, q.Backup, x.stamp, found.member)
			}
			if c.mayHaveExpired(x.pages) {
				x.stamp, x.pages, errs[i] = r.settleExpiry(ctx, c, k, q.Backup)
			}
		})
	}
	wg.Wait()
	return out, errors.Join(errs...)
}

// listAttempt collects the members' answers for one attempt to list the keys of some types.
type listAttempt struct {
	placement  *membership.Placement
	base, next ring.Layout
	types      []string
	wait       time.Duration // timeout of each request
	answers    map[string]*copyList
	now        due.Wall          // the latest cluster time among the members that have answered
	why        map[string]string // by member ID: why it has no entry in answers
}

// copyList is one member's contribution to a listing of keys: the matching copies that it stores.
type copyList struct {
	answerHead
	isPartial bool // see protocol.Listing
	more      bool
	next      string // with more: the list continues after this name
	copies    map[string]replicaCopy
	buckets   bucketList // in a snapshot
}

// replicaCopy is one member's copy of a key.
type replicaCopy struct {
	stamp string
	pages map[string][]byte // nil if another member is to send them, or they are too large
}

// newListAttempt starts an attempt to list the keys of some types, based on the current placement.
func (r *Scanner) newListAttempt(try int, types ...string) (*listAttempt, error) {
	p := r.Log.Placement()
	if len(p.Base) == 0 { // this member may still be replaying its Raft log while others serve the keys
		return nil, retryLater("member %s does not know yet which members hold keys", r.ID)
	}
	base, next, err := p.Layouts()
	if err != nil {
		return nil, err
	}
	return &listAttempt{placement: p, base: base, next: next, types: types, wait: timeoutBackoff.Delay(try),
		answers: map[string]*copyList{}, why: map[string]string{}}, nil
}

// askAll asks the members for their copies of the keys to list, and stores the answers in c. It
// fails if too few members have answered.
func (r *Scanner) askAll(ctx context.Context, c *listAttempt, q listQuery) error {
	ids, skipped := r.membersToAsk(c)
	mark := c.placement.BuildOf(q.Type, q.secondary).Build.Mark()
	query := copiesQuery{
		CopyQuery: protocol.CopyQuery{Index: q.index, Type: q.Type, Prefix: q.Prefix, Mark: mark,
			After: q.After, Before: q.before, Limit: q.Limit, Direction: q.direction, Without: skipped},
		MaxBytes: max(calls.MaxPageBytes/max(len(ids), 1), minAnswerBytes),
		IsBackup: q.Backup, Sender: r.ID, Method: q.method, Metadata: q.metadata,
	}
	return r.askMajorities(ctx, c, ids, func(ctx context.Context, id string) (*copyList, error) {
		answer, err := requestCopies.Call(ctx, r.Peers.To(id), query)
		list := answer.newCopyList()
		list.isPartial = answer.IsPartial
		list.more = answer.More
		list.next = answer.Next
		for _, x := range answer.Copies {
			list.copies[x.Name] = replicaCopy{x.Stamp, x.Pages.unpack()}
		}
		return list, cmp.Or(err, calls.ResultError(protocol.Key{Type: q.Type, Name: q.Prefix + "*"}, "list", &answer.Refusal))
	})
}

// askFunc returns the answer of one member.
type askFunc func(ctx context.Context, member string) (*copyList, error)

// askMajorities is like askEach, but also fails unless all have answered and they form majorities.
func (r *Scanner) askMajorities(ctx context.Context, c *listAttempt, ids []string, ask askFunc) error {
	if err := r.askEach(ctx, c, ids, ask); err != nil {
		return err
	}
	if err := c.checkMajorities(c.countsInQuorum); err != nil {
		r.unresponsive.Clear() // the skipped members are needed after all
		return err
	}
	if len(c.answers) < len(ids) { // retry, so that others send the pages expected from the silent members
		return &retryError{why: "some members did not answer", immediately: true}
	}
	return nil
}

// askEach asks some members concurrently, and stores in c the answers that were given at its
// placement version. It fails if a member knows a later one.
func (r *Scanner) askEach(ctx context.Context, c *listAttempt, ids []string, ask askFunc) error {
	ctx, done := context.WithTimeout(ctx, c.wait)
	defer done()
	for _, answer := range syncx.FanOut(ctx, ids, ask) {
		id, x, err := answer.Target, answer.Value, answer.Err
		// At an older version, the member's fill state may be about other ranges.
		if err == nil && x.Version < c.placement.Version {
			err = fmt.Errorf("it does not know placement version %d yet", c.placement.Version)
		}
		switch {
		case errors.Is(err, engine.ErrClosed) || errors.Is(err, transport.ErrClosed):
			// This member is closing. One that has left the ring does not ask its own engine, only the transport.
			return rpc.ErrClosed
		case calls.AppCode(err) != 0: // an interceptor has refused, which a majority must not overrule
			return err
		case err != nil:
			// The others may still form majorities. The caller checks that.
			r.unresponsive.Store(id, time.Now().Add(unresponsiveTTL))
			c.why[id] = err.Error()
			continue
		case x.isPartial:
			// The member is responsive, so its answer is stored. It counts in no majority.
			c.why[id] = "it has keys that are not in the index yet; see: cluster index status"
		}
		r.unresponsive.Delete(id)
		c.answers[id] = x
		c.now = max(c.now, x.Now)
	}
	// A newer placement may have replicas that this attempt has not asked.
	for id, x := range c.answers {
		if x.Version > c.placement.Version {
			return retryLater("member %s does not know placement version %d yet, which %s has", r.ID, x.Version, id)
		}
	}
	return nil
}

// membersToAsk chooses the members to ask for a listing of keys. It skips members that are down.
// It also skips those that recently failed to answer, if the rest still form majorities.
func (r *Scanner) membersToAsk(c *listAttempt) (ids, skipped []string) {
	for id, until := range r.unresponsive.Range {
		if !time.Now().Before(until.(time.Time)) { // otherwise a member that has left would stay for ever
			r.unresponsive.CompareAndDelete(id, until)
		}
	}
	var slow []string
	for _, m := range c.placement.Members {
		_, silent := r.unresponsive.Load(m.ID)
		switch {
		case !c.placement.Places(m.ID) && !c.placement.Keeps(m.ID):
		case m.Down:
			skipped = append(skipped, m.ID)
			c.why[m.ID] = "it is down"
		case silent:
			slow = append(slow, m.ID)
		default:
			ids = append(ids, m.ID)
		}
	}
	if len(slow) > 0 && c.checkMajorities(func(id string, _ bool) bool { return slices.Contains(ids, id) }) != nil {
		return append(ids, slow...), skipped
	}
	return ids, append(skipped, slow...)
}

// countsInQuorum reports whether a member counts toward the majority that a listing needs: it has
// answered, and has filled its ranges. If the argument gains is true, it becomes a replica only
// through the active step, so it must also have filled its new ranges.
func (c *listAttempt) countsInQuorum(id string, gains bool) bool {
	x := c.answers[id]
	return x != nil && x.Holds && !x.isPartial && (!gains || x.Gained)
}

// replicaSets returns the replica sets of a key that each need a majority: the set on the base ring
// and, in the switch stage, also the set on the next ring.
func (c *listAttempt) replicaSets(k protocol.Key) [][]string {
	if c.placement.Count(k.Type) == membership.Pinned {
		return [][]string{{protocol.PinnedTo(k)}}
	}
	return c.replicaSetsAt(k.Type, k.Token())
}

func (c *listAttempt) replicaSetsAt(typ string, t ring.Token) [][]string {
	sets := [][]string{c.base.Replicas(t, c.placement.Count(typ))}
	if c.placement.Stage == membership.StageSwitch {
		sets = append(sets, c.next.Replicas(t, membership.CountOf(c.placement.NextReplicas(), typ)))
	}
	return sets
}

// majority reports whether a majority of the members of each replica set satisfies the given
// predicate.
func majority(sets [][]string, agrees func(id string, gains bool) bool) bool {
	for _, set := range sets {
		disagrees := func(id string) bool { return !agrees(id, !slices.Contains(sets[0], id)) }
		if !membership.HasMajority(set, disagrees) {
			return false
		}
	}
	return true
}

// checkMajorities returns an error if a listing could miss keys. For every possible key of the
// types, a majority of the replicas must satisfy the given predicate, such as having answered.
func (c *listAttempt) checkMajorities(counts func(id string, gains bool) bool) error {
	next := c.placement.NextReplicas()
	checked := map[[2]int]bool{} // by replica counts
	for _, typ := range c.types {
		replicas := [2]int{c.placement.Count(typ), membership.CountOf(next, typ)}
		if checked[replicas] {
			continue
		}
		checked[replicas] = true
		if err := c.checkMajoritiesOf(typ, counts); err != nil {
			return err
		}
	}
	return nil
}

func (c *listAttempt) checkMajoritiesOf(typ string, counts func(id string, gains bool) bool) error {
	var silent []string
	pinned := c.placement.Count(typ) == membership.Pinned
	for _, m := range c.placement.Members {
		if (c.placement.Places(m.ID) || c.placement.Keeps(m.ID)) && !counts(m.ID, !pinned && !membership.In(c.placement.Base, m.ID)) {
			why := c.why[m.ID]
			if why == "" {
				why = "it has not copied all of its keys yet"
			}
			silent = append(silent, m.ID+" ("+why+")")
		}
	}
	if len(silent) == 0 || !pinned && c.covered(typ, counts) {
		return nil
	}
	return retryLater("keys may be missing from the list, because too few of their replicas have answered: "+
		"no answer from %s",
		strings.Join(silent, ", "))
}

// covered reports whether, for every range of the base and the next ring, a majority of the
// replicas satisfies the given predicate.
func (c *listAttempt) covered(typ string, counts func(id string, gains bool) bool) bool {
	for _, l := range []ring.Layout{c.base, c.next} {
		for _, a := range l.Arcs() {
			if !majority(c.replicaSetsAt(typ, a.Hi), counts) {
				return false
			}
		}
	}
	return true
}

// names returns the sorted union of the key names in all answers. If some answers were truncated,
// more is true and the result stops at last, the first name at which one was cut off.
func (c *listAttempt) names(d protocol.Direction) (names []string, last string, more bool) {
	all := map[string]struct{}{}
	for _, x := range c.answers {
		for name := range x.copies {
			all[name] = struct{}{}
		}
		if x.more && (!more || d.Compare(x.next, last) < 0) {
			last = x.next
			more = true
		}
	}
	if more {
		maps.DeleteFunc(all, func(name string, _ struct{}) bool { return d.Compare(name, last) > 0 })
	}
	return slices.SortedFunc(maps.Keys(all), d.Compare), last, more
}

// agreed returns the copy of a key that a majority of its replicas has, and a member that has it.
// Such a copy is committed, and nothing newer was committed before the members were asked. The
// result is zero if there is no such majority.
func (c *listAttempt) agreed(name string, sets [][]string) (have replicaCopy, member string) {
	for id, x := range c.answers {
		mine, listed := x.copies[name]
		same := func(id string, gains bool) bool {
			return c.countsInQuorum(id, gains) && c.answers[id].copies[name].stamp == mine.stamp
		}
		if listed && (mine.pages != nil || member == "") && majority(sets, same) {
			have = mine
			member = id
		}
	}
	return have, member
}

// copiesQuery asks a member for its part of a listing.
type copiesQuery struct {
	protocol.CopyQuery
	MaxBytes                 int // of the answer, which has at least one copy
	IsBackup                 bool
	Sender, Method, Metadata string // for the interceptors; no method: it is not an application's call
}

// copiesAnswer has the matching copies that one member stores, in the order of the query.
type copiesAnswer struct {
	answerHead
	IsPartial bool // see protocol.Listing
	More      bool
	Next      string // with More: the list continues after this name
	Copies    []listedCopy
	Refusal   protocol.Result // of an interceptor, in place of all the rest
}

type listedCopy struct {
	Name, Stamp string
	Pages       packedPages // nil if another member is to send them, or they are too large
}

// maxListedCopies is the most that package msgpack takes in one array.
const maxListedCopies = 1 << 16

// localCopies answers requestCopies.
func (r *Scanner) localCopies(ctx context.Context, q copiesQuery) (out copiesAnswer, _ error) {
	if q.Index >= protocol.Indexes || q.Direction > protocol.Backward || q.Limit < 1 {
		return out, errBadRequest
	}
	if q.Method != "" && q.Sender != r.ID { // the sender's own interceptors run around the whole scan
		call := &protocol.Request{Key: protocol.Key{Type: q.Type, Name: q.Prefix}, Method: q.Method, Metadata: q.Metadata}
		if refusal := r.Host.Intercept(call, func() error { return nil }); refusal.Code != protocol.CodeOK {
			return copiesAnswer{Refusal: refusal}, nil
		}
	}
	maxCopies, maxBytes := min(q.Limit, maxListedCopies), min(q.MaxBytes, maxAnswerBytes)
	var reads []protocol.FillState
	sentBytes := 0
	readBytes := 0 // a page ends at MaxPageBytes, so further copies would be read in vain
	// The engine may return fewer copies than were asked for, so it can take several reads to fill the answer.
	for isFull := false; !isFull; {
		q.Limit = maxCopies - len(out.Copies)
		l, err := r.Engine.Copies(ctx, q.CopyQuery)
		if err != nil {
			return out, err
		}
		reads = append(reads, l.FillState)
		out.IsPartial = out.IsPartial || l.IsPartial
		out.More = l.More
		out.Next = l.Next
		for _, x := range l.Copies {
			listed := listedCopy{Name: x.Name, Stamp: x.Stamp.String()}
			// A state that fits into no answer is listed by its stamp, and fetched in chunks.
			if x.Pages != nil && pagesSize(x.Pages, q.IsBackup) <= maxBytes {
				listed.Pages = packPages(x.Pages, q.IsBackup)
			}
			sentBytes += len(listed.Name) + len(listed.Stamp) + len(listed.Pages) + copyOverheadBytes
			// The first copy is sent whatever its size, or the listing could not advance.
			if n := len(out.Copies); n > 0 && (sentBytes > maxBytes || readBytes >= calls.MaxPageBytes) {
				out.More = true
				out.Next = out.Copies[n-1].Name
				isFull = true
				break
			}
			out.Copies = append(out.Copies, listed)
			readBytes += x.Bytes
		}
		q.After = l.Next
		isFull = isFull || !l.More || len(out.Copies) >= maxCopies || readBytes >= calls.MaxPageBytes
	}
	out.answerHead = r.headOf(reads)
	return out, nil
}

// checkIndex returns an error unless the query's secondary index is enforced. Otherwise a member without
// it may own keys, and removes those that it writes from the index. The owners must also agree on its values.
func checkIndex(caller *calls.Caller, p *membership.Placement, q listQuery) error {
	c := membership.Constraint{Type: q.Type, Index: q.secondary}
	switch s := p.BuildOf(q.Type, q.secondary); {
	case q.secondary == "":
		return nil
	case s.IsRebuilding:
		return retryLater("the index is being rebuilt, because its values have changed; see: cluster index status")
	case p.Constraints.Has(c) && membership.HasUntriedOwner(p, q.Type):
		return retryLater("some keys have only owners that are starting, and have not checked the index yet")
	case p.Constraints.Has(c):
		return nil
	}
	// MembersWith also asks this member's program. While it starts, its placement may be older than the index.
	method := calls.FindPrefix + q.secondary
	if len(p.Knowing(q.Type, "")) > 0 && len(p.Knowing(q.Type, method))+len(caller.MembersWith(q.Type, method)) == 0 {
		return &rpc.Error{Class: rpc.ErrRejected, Text: fmt.Sprintf("no member has index %q; see: cluster index status", q.secondary)}
	}
	return retryLater("the index is not in the program of all members; it is missing on %s",
		cmp.Or(strings.Join(membership.MembersWithout(p, c), ", "), "the ring"))
}

package status

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/balance"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
	"chainmail/ring"
)

const (
	ownershipSamples  = 360
	maxHotKeys        = 10
	maxSlowKeys       = 10
	maxOverviewEvents = 50
	// maxOverviewMemberKeys limits each member's hot and large keys. The console gets an overview each second.
	maxOverviewMemberKeys = 3
	// slowCallThreshold is how long a call may be pending before its key is reported as slow. The
	// failover after a member is killed takes less than that.
	slowCallThreshold = 500 * time.Millisecond
)

// activity is one member's recent load, for the cluster overview: its calls, its
// slowest keys, and the keys of failed calls.
type activity struct {
	Load   []calls.Load
	Late   []core.SlowKey
	Failed []protocol.Key
}

func (r *Reporter) localActivity(ctx context.Context, _ peer.None) (activity, error) {
	a := activity{Load: r.Caller.Measures.History(), Failed: r.Caller.Measures.FailedKeys()}
	err := r.Engine.Each(ctx, func(c *core.Core) {
		a.Late = append(a.Late, c.Late(slowCallThreshold, maxSlowKeys)...)
	})
	a.Late = slices.DeleteFunc(a.Late, func(k core.SlowKey) bool { // callers normally wait for workflows and topics
		hasLongPoll := func(t *host.Type) bool {
			return t.Name == k.Key.Type && slices.ContainsFunc(t.Methods(), func(m *host.Method) bool { return m.IsLongPoll })
		}
		return k.Why == "" && slices.ContainsFunc(r.Host.Types(), hasLongPoll)
	})
	return a, err
}

// Overview summarizes the cluster for operators: members, load, hot and slow keys, the running
// change and recent events. Members that do not answer within a second are left out of the totals.
func (r *Reporter) Overview(ctx context.Context) (admin.Overview, error) {
	p := r.Log.Placement()
	out := admin.Overview{At: time.Now(), Hot: []admin.HotKey{}, Events: []admin.Event{}}
	var err error
	out.Ownership, err = r.ownership(p)
	if err != nil {
		return out, err
	}
	var wg sync.WaitGroup
	// These requests may wait for a silent member, so they run concurrently. So do the two below.
	wg.Go(func() { out.Usage.Members = r.Work(ctx, p) })
	wg.Go(func() { out.Members = r.Members(ctx) })
	all := r.activities(ctx, p)
	wg.Wait()
	if p.Running != nil {
		// The change may have ended while the members were asked.
		if ch, err := r.progress(ctx, p.Running.ID, out.Members); err == nil && ch.EndedAt == 0 {
			out.Change = &ch
		}
	}
	out.Load = sumLoad(out.At, all)
	for i := range out.Usage.Members {
		m := &out.Usage.Members[i]
		out.Hot = append(out.Hot, m.Hot...)
		m.Hot = m.Hot[:min(len(m.Hot), maxOverviewMemberKeys)]
		m.Large = m.Large[:min(len(m.Large), maxOverviewMemberKeys)]
	}
	balance.SortHot(out.Hot)
	out.Hot = out.Hot[:min(len(out.Hot), maxHotKeys)]
	wg.Go(func() { out.Blocked = r.blockedKeys(ctx, all) })
	out.Late = r.slowKeys(ctx, all)
	wg.Wait()
	events, _ := r.Events(0)
	out.Events = append(out.Events, events[max(0, len(events)-maxOverviewEvents):]...)
	slices.Reverse(out.Events)
	return out, nil
}

// TypeTotals estimates the keys and bytes of each type. It returns nil if no member answers.
func (r *Reporter) TypeTotals(ctx context.Context) []admin.TypeTotal {
	p := r.Log.Placement()
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	counts, _ := r.countAll(ctx, p)
	if len(counts) == 0 {
		return nil
	}
	types, _ := totals(p, counts) // fails only for an invalid ring, which no placement has
	return types
}

// activities fetches the recent load and the slow keys of each member, in the order of
// p.Members. The entry of a member that does not answer is empty.
func (r *Reporter) activities(ctx context.Context, p *membership.Placement) []activity {
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	all := make([]activity, len(p.Members))
	ask := func(ctx context.Context, m membership.Member) (activity, error) {
		return requestActivity.Call(ctx, r.Member.To(m.ID), peer.None{})
	}
	for i, answer := range syncx.FanOut(ctx, p.Members, ask) {
		all[i] = answer.Value // a silent member counts as idle
	}
	return all
}

// sumLoad adds up the calls of all members. Their newest interval ends at the given time.
func sumLoad(end time.Time, all []activity) []admin.CallInterval {
	var sum []calls.Load
	for _, a := range all {
		for i, l := range a.Load {
			if i == len(sum) {
				sum = append(sum, calls.Load{})
			}
			sum[i].Add(l)
		}
	}
	out := []admin.CallInterval{}
	for _, l := range sum {
		began := end.Add(-time.Duration(l.Seconds * float64(time.Second)))
		out = append(out, admin.CallInterval{Began: began, Calls: l.Calls(), Failed: l.Failed,
			Rate: float64(l.Calls()) / l.Seconds, P50: l.Quantile(.5), P99: l.Quantile(.99)})
		end = began
	}
	return out
}

// slowKeys returns up to maxSlowKeys keys, ordered by the age of their oldest pending call. Each
// has the reason for the delay. A member reports a reason only while the call is waiting to be
// sent. If no member reports one, slowKeys asks the key's owner.
func (r *Reporter) slowKeys(ctx context.Context, all []activity) []admin.SlowKey {
	out, at := []admin.SlowKey{}, map[protocol.Key]int{}
	for _, a := range all {
		for _, k := range a.Late {
			// Each member reports the calls of its own callers, so several may name the same key.
			i, ok := at[k.Key]
			if !ok {
				i = len(out)
				at[k.Key] = len(out)
				out = append(out, admin.SlowKey{Type: k.Key.Type, Key: k.Key.Name})
			}
			x := &out[i]
			x.Calls = x.Calls + k.Calls
			x.Age = max(x.Age, k.Age)
			x.Why = cmp.Or(x.Why, k.Why)
		}
	}
	slices.SortStableFunc(out, func(a, b admin.SlowKey) int { return cmp.Compare(b.Age, a.Age) })
	// Truncate first, because each key without a reason costs a request to all its replicas.
	out = out[:min(len(out), maxSlowKeys)]
	var wg sync.WaitGroup
	for i := range out {
		if x := &out[i]; x.Why == "" {
			wg.Go(func() { x.Why = r.blockReason(ctx, x.Type, x.Key) })
		}
	}
	wg.Wait()
	return out
}

// blockedKeys checks up to maxSlowKeys keys whose calls are slow or have failed recently, and returns
// those that wait for the cluster now. The errors alone would not tell whether the cause has ended,
// nor whether it was a slow handler or a short deadline.
func (r *Reporter) blockedKeys(ctx context.Context, all []activity) []admin.BlockedKey {
	var keys []protocol.Key
	add := func(k protocol.Key) {
		if len(keys) < maxSlowKeys && !slices.Contains(keys, k) {
			keys = append(keys, k)
		}
	}
	for _, a := range all {
		for _, k := range a.Failed {
			add(k)
		}
		for _, k := range a.Late {
			add(k.Key)
		}
	}
	checked := make([]admin.BlockedKey, len(keys))
	explain := func(ctx context.Context, k protocol.Key) ([]admin.Explanation, error) {
		return r.Explain(ctx, k.Type, k.Name)
	}
	for i, answer := range syncx.FanOut(ctx, keys, explain) { // Explain fails only if this member is closing
		if j := slices.IndexFunc(answer.Value, func(x admin.Explanation) bool { return x.Blocked }); j >= 0 {
			checked[i] = admin.BlockedKey{Type: answer.Target.Type, Key: answer.Target.Name, Why: answer.Value[j].Why}
		}
	}
	// The entries of the keys that are not blocked have stayed empty.
	return slices.DeleteFunc(checked, func(k admin.BlockedKey) bool { return k.Why == "" })
}

// blockReason asks the owner of a key why calls to it are blocked.
func (r *Reporter) blockReason(ctx context.Context, typ, key string) string {
	all, err := r.Explain(ctx, typ, key)
	if err != nil {
		return err.Error()
	}
	why := "it was answered a moment ago, or its owner has many messages to run"
	for _, x := range all {
		if x.Member == x.Owner && x.Error+x.Why != "" {
			why = cmp.Or(x.Why, "its owner "+x.Owner+" does not answer: "+x.Error)
		}
	}
	return why
}

// ownership returns which member owns each of a set of evenly spaced tokens, now and after the
// running change. It applies to actor types with the default replica count.
func (r *Reporter) ownership(p *membership.Placement) (c admin.Ownership, err error) {
	c = admin.Ownership{Members: []string{}, Owners: []int{}}
	// There is no ring until the cluster is formed.
	if len(p.Base) == 0 {
		return c, nil
	}
	rs, err := r.ringsOf(p)
	if err != nil {
		return c, err
	}
	// Owner returns "" if no replica is eligible.
	index := map[string]int{"": -1}
	for i, m := range p.Members {
		c.Members = append(c.Members, m.ID)
		index[m.ID] = i
	}
	owners := func(l ring.Layout, count int) (out []int) {
		for i := range uint64(ownershipSamples) {
			// Sample the middle of each part. Counting in half parts keeps 2^64 out of the formula.
			t := ring.Token((2*i + 1) * (1 << 63 / ownershipSamples))
			out = append(out, index[p.OwnerAt(t, "", l.Replicas(t, count))])
		}
		return out
	}
	c.Owners = owners(rs.base, p.Count(""))
	if p.Running != nil {
		c.Then = owners(rs.target, membership.CountOf(p.NextReplicas(), ""))
	}
	return c, nil
}

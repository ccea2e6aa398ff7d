package core

import "chainmail/engine/protocol"

// Aggregator merges the member-wide effects of a member's Cores: placements to save, and
// reports to Raft. It drops an effect that another shard has already produced, and holds back a
// report until all shards have made it. It is not safe for concurrent use.
type Aggregator struct {
	shards  int
	saved   uint64 // revision of the newest placement that was given to the store
	reports [protocol.ReportPinned + 1]joined
}

// joined records which shards have made the same report to Raft, so that it is submitted only once
// all of them have.
type joined struct {
	began uint64 // StageBegan of the report
	by    uint64 // a bit for each shard
}

// NewAggregator returns an Aggregator for a member with the given number of shards.
func NewAggregator(shards int) *Aggregator {
	return &Aggregator{shards: shards}
}

// Concerns reports whether x is a member-wide effect, which several shards may emit: saving
// a placement, or a report to Raft. The caller must filter these with Aggregator.Passes.
// All other effects are carried out unconditionally.
func Concerns(x Effect) bool {
	switch x := x.(type) {
	case *Persist:
		return x.Placement != nil
	case *Report:
		return true
	}
	return false
}

// Passes reports whether the caller should carry out the member-wide effect x. It
// reports false if x duplicates the effect of another shard, or is a report that other shards have
// yet to make. Call it only after all writes that x must wait for are durable.
func (j *Aggregator) Passes(x Effect) bool {
	switch x := x.(type) {
	case *Report:
		return j.report(x)
	case *Persist: // a Persist with a placement has nothing else
		newer := x.Placement.Revision > j.saved
		j.saved = max(j.saved, x.Placement.Revision)
		return newer
	}
	return true
}

// report reports whether x should be submitted to Raft. Raft applies a report to the whole member,
// so it passes only once all shards have made it for the same stage. The shards repeat their
// reports until Raft has recorded them, and each complete set passes again. ReportSingle and
// ReportPinned pass immediately, because they do not depend on other shards.
func (j *Aggregator) report(x *Report) bool {
	r := &j.reports[x.What]
	switch {
	case x.What == protocol.ReportSingle, x.What == protocol.ReportPinned:
		return true
	case x.StageBegan < r.began: // this shard is still in an earlier stage
		return false
	case x.StageBegan > r.began: // reports of different stages must not add up
		*r = joined{began: x.StageBegan}
	}
	r.by |= 1 << x.Shard
	if r.by != 1<<j.shards-1 {
		return false
	}
	r.by = 0
	return true
}

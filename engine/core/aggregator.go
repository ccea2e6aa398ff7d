package core

// Aggregator is what the Cores of one member have in common when they speak to others. It takes out the
// effects that another shard has caused already, and those that must wait for the other shards.
type Aggregator struct {
	shards  int
	saved   uint64          // revision of the newest placement that was given to the store
	told    uint64          // revision of the newest placement that was sent to others
	pushed  map[string]Time // when it was last sent to each member
	reports [ReportSingle + 1]joined
}

// joined lists the shards that have made the same report.
type joined struct {
	began uint64 // StageBegan of the report
	by    uint64 // a bit for each shard
}

// NewAggregator returns the Aggregator of a member whose Cores NewShards has made.
func NewAggregator(shards int) *Aggregator {
	return &Aggregator{shards: shards, pushed: map[string]Time{}}
}

// Concerns reports whether Passes must be asked about an effect. All other effects pass.
func Concerns(x Effect) bool {
	switch x := x.(type) {
	case *Send:
		return x.Msg.Body.Kind() == KindNewPlacement
	case *Persist:
		return x.Placement != nil
	case *Report:
		return true
	}
	return false
}

// Passes reports whether the caller must carry out an effect at the instant now. It must be asked
// when everything that the effect has to wait for is durable.
func (j *Aggregator) Passes(now Time, x Effect) bool {
	switch x := x.(type) {
	case *Report:
		return j.report(x)
	case *Persist: // a Persist with a placement has nothing else
		newer := x.Placement.Revision > j.saved
		j.saved = max(j.saved, x.Placement.Revision)
		return newer
	case *Send:
		return j.push(now, x.Msg.To, x.Msg.Body.(*NewPlacement).Placement.Revision)
	}
	return true
}

// push reports whether a placement must be sent to a member. The member gives it to all its shards.
func (j *Aggregator) push(now Time, to string, revision uint64) bool {
	last, sent := j.pushed[to]
	switch {
	case revision < j.told: // this shard does not know the newest placement yet
		return true
	case revision > j.told:
		j.told = revision
		clear(j.pushed)
	case sent && now-last < askPlacementEvery:
		return false
	}
	j.pushed[to] = now
	return true
}

// report reports whether a report must go to the log. The log then takes it for the whole member,
// so all shards must have made it for the same stage. Each shard repeats its report until the log
// has it, and so does Aggregator. The first use of a key with one replica concerns no other shard.
func (j *Aggregator) report(x *Report) bool {
	r := &j.reports[x.What]
	switch {
	case x.What == ReportSingle:
		return true
	case x.StageBegan < r.began:
		return false
	case x.StageBegan > r.began:
		*r = joined{began: x.StageBegan}
	}
	r.by |= 1 << x.Shard
	if r.by != 1<<j.shards-1 {
		return false
	}
	r.by = 0
	return true
}

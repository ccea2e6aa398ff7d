package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"chainmail/internal/plural"
	"chainmail/ring"
)

// A cluster that is founded from a snapshot gets its first ring only when each founder has its copies.
//
//	            the leader has               each founder has loaded,
//	┌───────────┐ verified it  ┌─────────┐   in its listed process    ┌────────────┐
//	│ requested │ ───────────► │ planned │ ─────────────────────────► │ first ring │
//	└───────────┘              └─────────┘                            └────────────┘
//
// Until then no engine has a placement, so no key is read, written or deleted. A founder can therefore load
// again whatever it has lost. While nothing is planned, no store has a key, and the source may be replaced.

// Founding is the state of a bootstrap from a snapshot.
type Founding struct {
	From Source        `json:"from,omitzero" since:"5"`
	Plan *FoundingPlan `json:"plan,omitempty" since:"5"`
	// Loads has the last report of each founder, sorted. Before the Plan, it has that of the leader.
	Loads []Load `json:"loads,omitempty" since:"5"`
}

// Source names a snapshot, as the members find it.
type Source struct {
	Location string `json:"location,omitempty" since:"5"` // a file, a destination of backups, or a file in a bucket
	AsOf     int64  `json:"as_of,omitempty" since:"5"`    // Unix time in milliseconds; 0 for the newest backup
}

// FoundingPlan has all that founders must share in order to make the same copies.
type FoundingPlan struct {
	File   string `json:"file,omitempty" since:"5"`      // the newest file of the snapshot
	SHA256 string `json:"sha256,omitempty" since:"5"`    // of its trailer, in hex
	At     uint64 `json:"at,omitempty,string" since:"5"` // the time of all writes, as Unix time in nanoseconds

	Keys     int `json:"keys,omitempty" since:"5"`     // as users count them
	Entries  int `json:"entries,omitempty" since:"5"`  // with records, segments, and keys that are left out
	Segments int `json:"segments,omitempty" since:"5"` // of logs and topics
	// Indexed has the types whose saved index entries are kept, sorted. The others are indexed again.
	Indexed []string `json:"indexed,omitempty" since:"5"`

	AbandonedTypes []string `json:"abandoned_types,omitempty" since:"5"` // no member has them; sorted
	MissingMembers []string `json:"missing_members,omitempty" since:"5"` // their pinned keys are left out; sorted
}

// Load is the progress of one process.
type Load struct {
	Member  string `json:"member,omitempty" since:"5"`
	Start   uint64 `json:"start,omitempty,string" since:"5"`
	Entries int    `json:"entries,omitempty" since:"5"` // that it has read
	IsDone  bool   `json:"done,omitempty" since:"5"`    // its store has all its copies
	Problem string `json:"problem,omitempty" since:"5"` // why its last attempt has failed
}

// FoundingCommand requests a source, fixes the plan, or reports on a load. With From alone, it is a request.
type FoundingCommand struct {
	From Source `json:",omitempty" since:"5"`
	Load *Load  `json:",omitempty" since:"5"`

	// The other fields go with Plan.
	Plan         *FoundingPlan  `json:",omitempty" since:"5"`
	Restore      RunningRestore `json:",omitempty" since:"5"` // it begins and ends at once
	ImportsUntil uint64         `json:",omitempty" since:"5"`
	Types        []string       `json:",omitempty" since:"5"` // that have keys
}

// MaxSourceBytes bounds the location of a Source, and the problem of a Load.
const MaxSourceBytes = 2 << 10

// IsFounding reports whether the first ring waits for a snapshot to be loaded.
func (p *Placement) IsFounding() bool { return p.Founding != nil && len(p.Base) == 0 }

// IsPlanned reports whether the snapshot is verified, and can no longer be replaced. f may be nil.
func (f *Founding) IsPlanned() bool { return f != nil && f.Plan != nil }

func (p *Placement) isLoading() bool { return p.IsFounding() && p.Founding.IsPlanned() }

// FirstRing returns the ring of the founders. It reports false until all have registered.
func (p *Placement) FirstRing() ([]ring.Member, bool) {
	set, r := targetOf(p, ChangeCommand{Add: p.Founders})
	return set, r.Code == CodeOK
}

// AsFounded returns p as if the founders were on the ring already.
func (p *Placement) AsFounded() *Placement {
	founded := *p
	founded.Base, _ = p.FirstRing()
	founded.Target = founded.Base
	return &founded
}

// LoadOf returns the last report of a member's listed process.
func (p *Placement) LoadOf(id string) Load {
	m, _ := p.Member(id)
	for _, l := range p.Founding.Loads {
		if l.Member == id && l.Start == m.Start {
			return l
		}
	}
	return Load{Member: id, Start: m.Start}
}

// IsLoaded reports whether each founder has its copies of the snapshot.
func (p *Placement) IsLoaded() bool {
	return p.isLoading() && !slices.ContainsFunc(p.Founders, func(id string) bool { return !p.LoadOf(id).IsDone })
}

// FoundingProblem returns why the last attempt of some member has failed, or "".
func (p *Placement) FoundingProblem() string {
	for _, l := range p.Founding.Loads {
		if l.Problem != "" && l == p.LoadOf(l.Member) {
			return fmt.Sprintf("member %s cannot use the snapshot: %s", l.Member, l.Problem)
		}
	}
	return ""
}

// FoundingProgress says what the first ring waits for.
func (p *Placement) FoundingProgress() string {
	f := p.Founding
	absent := slices.DeleteFunc(slices.Clone(p.Founders), func(id string) bool {
		_, isListed := p.Member(id)
		return isListed
	})
	switch {
	case p.FoundingProblem() != "":
		return p.FoundingProblem()
	case len(absent) > 0:
		return "the snapshot is loaded when all voters run; start " + plural.List(absent, ", ")
	case f.Plan == nil && len(f.Loads) == 0:
		return "the leader verifies " + f.From.Location
	case f.Plan == nil:
		return fmt.Sprintf("the leader verifies %s: %d keys so far", f.From.Location, f.Loads[0].Entries)
	}
	if p.IsLoaded() {
		return "the voters have loaded " + f.Plan.File + "; the first ring waits until all of them answer"
	}
	var loads []string
	for _, id := range p.Founders {
		percent := min(100*p.LoadOf(id).Entries/max(f.Plan.Entries, 1), 99)
		if p.LoadOf(id).IsDone {
			percent = 100
		}
		loads = append(loads, fmt.Sprintf("%s %d%%", id, percent))
	}
	return fmt.Sprintf("the voters load %s: %s", f.Plan.File, strings.Join(loads, ", "))
}

func (p *draft) found(c FoundingCommand, at int64) Result {
	if !p.IsFounding() {
		return reject(CodeStale, "the cluster has its first ring already")
	}
	f := *p.Founding
	p.Founding = &f
	switch {
	case c.Plan == nil && c.Load == nil:
		return p.requestSource(c.From)
	case c.From != f.From:
		return reject(CodeStale, "another snapshot was requested meanwhile")
	case c.Load != nil:
		return p.recordLoad(*c.Load)
	case f.Plan != nil: // a retry, or the plan of a deposed leader
		return Result{Code: CodeUnchanged}
	}
	return p.planFounding(c, at)
}

// requestSource replaces the source, or repeats the request for it. Either makes the members try again at once.
func (p *draft) requestSource(from Source) Result {
	f := p.Founding
	switch {
	case len(from.Location) > MaxSourceBytes:
		return invalid("the location of the snapshot is %d bytes; at most %d are allowed", len(from.Location), MaxSourceBytes)
	case f.Plan != nil && from != f.From && from != (Source{Location: f.Plan.File}):
		return invalid("the voters load %s already; name that file to wait for them, "+
			"or stop them all and begin again with empty data directories", f.Plan.File)
	case f.Plan != nil:
		f.Loads = slices.DeleteFunc(slices.Clone(f.Loads), func(l Load) bool { return l.Problem != "" })
	case from == Source{} && p.FoundingProblem() == "":
		return invalid("the cluster is being founded from %s; wait for it with: cluster status --wait-ready", f.From.Location)
	case from == Source{}: // the operator wants an empty cluster after all
		p.Founding = nil
	default:
		*f = Founding{From: from}
	}
	return Result{}
}

func (p *draft) recordLoad(l Load) Result {
	f := p.Founding
	old := p.LoadOf(l.Member)
	switch {
	case len(l.Problem) > MaxSourceBytes || l.IsDone && f.Plan == nil:
		return invalid("member %s reports a problem of %d bytes, or a load without a plan", l.Member, len(l.Problem))
	case l.Start != old.Start || old.IsDone || l == old: // a delayed report
		return Result{Code: CodeUnchanged}
	}
	f.Loads = slices.DeleteFunc(slices.Clone(f.Loads), func(o Load) bool { return o.Member == l.Member || f.Plan == nil })
	f.Loads = append(f.Loads, l)
	slices.SortFunc(f.Loads, func(a, b Load) int { return cmp.Compare(a.Member, b.Member) })
	return Result{}
}

func (p *draft) planFounding(c FoundingCommand, at int64) Result {
	if _, isKnown := p.FirstRing(); !isKnown {
		return reject(CodeNotReady, "not all voters have registered")
	}
	// The cluster is then like one in which a whole restore has just ended.
	if r := p.controlDelivery(DeliveryCommand{BeginRestore: &c.Restore}, at); r.Code != CodeOK {
		return r
	}
	p.controlDelivery(DeliveryCommand{EndRestore: c.Restore.ID}, at)
	p.controlDelivery(DeliveryCommand{ImportsUntil: c.ImportsUntil}, at)
	// No first use will report these keys, and changes would leave them behind.
	p.Single = slices.ContainsFunc(c.Types, func(typ string) bool { return p.Count(typ) == 1 })
	p.Founding.Plan = c.Plan
	p.Founding.Loads = nil
	return Result{}
}

// checkFirstRing rejects a change that would place keys on members that lack them.
func (p *Placement) checkFirstRing(c ChangeCommand, target []ring.Member) Result {
	if !p.IsFounding() {
		return Result{}
	}
	if first, _ := p.FirstRing(); !p.IsLoaded() || !slices.Equal(target, first) || len(c.Replicas) > 0 {
		return reject(CodeNotReady, "the cluster has no ring yet; %s", p.FoundingProgress())
	}
	return Result{}
}

// endFounding is part of the change that makes the first ring.
func (p *draft) endFounding() {
	if p.Founding == nil {
		return
	}
	p.Founding = &Founding{From: p.Founding.From, Plan: p.Founding.Plan}
	// As after a restart of the whole cluster, each must first try its program on the stored states.
	for i, m := range p.Members {
		if In(p.Base, m.ID) && m.Phase == Serving {
			p.editMember(i).Phase = Starting
		}
	}
}

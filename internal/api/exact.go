package api

import (
	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// Incarnation and Start are random 64-bit numbers. Many JSON consumers, such as JavaScript and jq,
// keep only 53 bits of a number. The API and the command line therefore encode them as strings,
// using the types below. The Raft log and messages between members encode them as numbers, using
// the types of package membership.

// Placement is the JSON form of the cluster's placement. It encodes random 64-bit IDs as strings,
// because JavaScript would round them.
type Placement struct {
	membership.Placement
	Members []Member `json:"members"`
	Banned  []Ban    `json:"banned,omitempty"`
	Reports []Report `json:"reports,omitempty"`
	Lost    []Loss   `json:"lost,omitempty"`
}

// Member is the JSON form of a member in the placement. It encodes random 64-bit IDs as strings,
// because JavaScript would round them.
type Member struct {
	membership.Member
	Incarnation uint64 `json:"incarnation,string"`
	Start       uint64 `json:"start,omitempty,string"`
}

// Ban is the JSON form of a ban: an incarnation whose messages are refused forever. The
// incarnation is a string, because JavaScript would round the number.
type Ban struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation,string"`
}

// Report is the JSON form of a member's progress report on a step or on its refilling. The
// incarnation is a string, because JavaScript would round the number.
type Report struct {
	Member      string          `json:"member"`
	Incarnation uint64          `json:"incarnation,string"`
	StageBegan  uint64          `json:"step"`
	What        membership.What `json:"what"`
}

// Loss is the JSON form of an operator's declaration that the copies of some incarnations are
// lost. The incarnations are strings, because JavaScript would round the numbers.
type Loss struct {
	membership.Loss
	Bans []Ban `json:"bans"`
}

// MemberStatus is the JSON form of a member's status. It encodes random 64-bit IDs as strings,
// because JavaScript would round them.
type MemberStatus struct {
	admin.MemberStatus
	Incarnation uint64 `json:"incarnation,string"`
	Start       uint64 `json:"start,omitempty,string"`
}

// ChangeProgress is the JSON form of a membership change's progress. It encodes random 64-bit IDs
// as strings, because JavaScript would round them.
type ChangeProgress struct {
	admin.ChangeProgress
	Filling []MemberStatus `json:"filling,omitempty"`
}

// Exact prepares v for JSON encoding without loss of precision. It converts a value with random
// 64-bit IDs to its counterpart that encodes them as strings. Other values are returned as is.
func Exact(v any) any {
	switch v := v.(type) {
	case *membership.Placement:
		return Placement{*v, mapSlice(v.Members, exactMember), mapSlice(v.Banned, exactBan),
			mapSlice(v.Reports, exactReport), mapSlice(v.Lost, exactLoss)}
	case membership.Loss:
		return exactLoss(v)
	case []admin.MemberStatus:
		return mapSlice(v, exactStatus)
	case admin.ChangeProgress:
		return exactProgress(v)
	}
	return v
}

func exactMember(m membership.Member) Member { return Member{m, m.Incarnation, m.Start} }
func exactBan(b membership.Ban) Ban          { return Ban(b) }
func exactReport(r membership.Report) Report { return Report(r) }
func exactLoss(l membership.Loss) Loss       { return Loss{l, mapSlice(l.Bans, exactBan)} }
func exactStatus(s admin.MemberStatus) MemberStatus {
	return MemberStatus{s, s.Incarnation, s.Start}
}
func exactProgress(p admin.ChangeProgress) ChangeProgress {
	return ChangeProgress{p, mapSlice(p.Filling, exactStatus)}
}

// plain converts the JSON form of a placement back to the type that the rest of the code uses. The
// other plain methods do the same for their types.

func (p Placement) plain() membership.Placement {
	p.Placement.Members, p.Placement.Banned = mapSlice(p.Members, Member.plain), mapSlice(p.Banned, Ban.plain)
	p.Placement.Reports, p.Placement.Lost = mapSlice(p.Reports, Report.plain), mapSlice(p.Lost, Loss.plain)
	return p.Placement
}

func (m Member) plain() membership.Member {
	m.Member.Incarnation, m.Member.Start = m.Incarnation, m.Start
	return m.Member
}

func (b Ban) plain() membership.Ban       { return membership.Ban(b) }
func (r Report) plain() membership.Report { return membership.Report(r) }

func (l Loss) plain() membership.Loss {
	l.Loss.Bans = mapSlice(l.Bans, Ban.plain)
	return l.Loss
}

func (s MemberStatus) plain() admin.MemberStatus {
	s.MemberStatus.Incarnation, s.MemberStatus.Start = s.Incarnation, s.Start
	return s.MemberStatus
}

func (p ChangeProgress) plain() admin.ChangeProgress {
	p.ChangeProgress.Filling = mapSlice(p.Filling, MemberStatus.plain)
	return p.ChangeProgress
}

// mapSlice returns the results of applying f to each element of list. A nil list stays nil, which is
// null in JSON.
func mapSlice[A, B any](list []A, f func(A) B) []B {
	if list == nil {
		return nil
	}
	out := make([]B, len(list))
	for i, a := range list {
		out[i] = f(a)
	}
	return out
}

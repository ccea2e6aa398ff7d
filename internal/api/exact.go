package api

import (
	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// Incarnation and Start are random 64-bit numbers. Many JSON consumers, such as JavaScript and jq,
// keep only 53 bits of a number. The API and the command line therefore encode them as strings,
// using the types below. The Raft log and messages between members encode them as numbers, using
// the types of package membership.

// Placement is a membership.Placement in the JSON of the API.
type Placement struct {
	membership.Placement
	Members []Member `json:"members"`
	Banned  []Ban    `json:"banned,omitempty"`
	Reports []Report `json:"reports,omitempty"`
	Lost    []Loss   `json:"lost,omitempty"`
}

// Member is a membership.Member in the JSON of the API.
type Member struct {
	membership.Member
	Incarnation uint64 `json:"incarnation,string"`
	Start       uint64 `json:"start,omitempty,string"`
}

// Ban is a membership.Ban in the JSON of the API.
type Ban struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation,string"`
}

// Report is a membership.Report in the JSON of the API.
type Report struct {
	Member      string          `json:"member"`
	Incarnation uint64          `json:"incarnation,string"`
	StageBegan  uint64          `json:"step"`
	What        membership.What `json:"what"`
}

// Loss is a membership.Loss in the JSON of the API.
type Loss struct {
	membership.Loss
	Bans []Ban `json:"bans"`
}

// MemberStatus is an admin.MemberStatus in the JSON of the API.
type MemberStatus struct {
	admin.MemberStatus
	Incarnation uint64 `json:"incarnation,string"`
	Start       uint64 `json:"start,omitempty,string"`
}

// ChangeProgress is an admin.ChangeProgress in the JSON of the API.
type ChangeProgress struct {
	admin.ChangeProgress
	Filling []MemberStatus `json:"filling,omitempty"`
}

// Exact prepares v for JSON encoding without loss of precision. If v has a counterpart above that
// encodes 64-bit IDs as strings, Exact converts it. Otherwise it returns v.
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

// The plain methods undo Exact.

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

package core

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/ring"
)

// Time is a monotonic instant, in nanoseconds since an origin that the caller chooses.
type Time int64

const ms = Time(time.Millisecond)

// Key is the address of an actor.
type Key struct{ Type, Name string }

func (k Key) String() string { return k.Type + "/" + k.Name }

// Hashed returns the type and the token of a key. Logs show this, because names of keys may be
// personal data. `cluster ring locate` shows the token of a key.
func (k Key) Hashed() string { return fmt.Sprintf("%s/#%016x", k.Type, uint64(tokenOf(k))) }

// Epoch identifies one activation of a key. Version is the placement version when its Prepare was
// first sent. Number is a number that the owner never uses again. Member is the owner. Epochs are
// ordered by these fields from left to right. The zero Epoch is below all others.
type Epoch struct {
	Version, Number uint64
	Member          string
}

// bootBits is how many of the lowest bits of an epoch's number hold the run of the member. The bits
// above them hold a count.
const bootBits = 20

// EpochNumber returns the epoch number for a count and a run of the member. CountOf and RunOf
// return its two parts.
func EpochNumber(count, run uint64) uint64 { return count<<bootBits | run&(1<<bootBits-1) }

// CountOf returns the count in a number made by EpochNumber.
func CountOf(number uint64) uint64 { return number >> bootBits }

// RunOf returns the run of the member in a number made by EpochNumber. Only the lowest bits of the
// run are kept.
func RunOf(number uint64) uint64 { return number & (1<<bootBits - 1) }

// Less reports whether e is lower than o.
func (e Epoch) Less(o Epoch) bool {
	if e.Version != o.Version {
		return e.Version < o.Version
	}
	if e.Number != o.Number {
		return e.Number < o.Number
	}
	return e.Member < o.Member
}

func higher(a, b Epoch) Epoch {
	if a.Less(b) {
		return b
	}
	return a
}

// IsZero reports whether e is the zero Epoch, which stands for no activation.
func (e Epoch) IsZero() bool { return e == Epoch{} }

func (e Epoch) String() string { return fmt.Sprintf("%d.%d@%s", e.Version, e.Number, e.Member) }

// Stamp identifies a committed write of a key. Stamps are ordered by epoch, then by the sequence
// number within the epoch. The zero Stamp means that the key was never written.
type Stamp struct {
	Epoch Epoch
	Seq   uint64
}

// Less reports whether s is lower than o.
func (s Stamp) Less(o Stamp) bool {
	if s.Epoch != o.Epoch {
		return s.Epoch.Less(o.Epoch)
	}
	return s.Seq < o.Seq
}

// IsZero reports whether the key was never written.
func (s Stamp) IsZero() bool { return s.Seq == 0 && s.Epoch.IsZero() }

func (s Stamp) String() string { return fmt.Sprintf("%s#%d", s.Epoch, s.Seq) }

// Page is a named part of a key's state and the unit of replication deltas. Data never changes once
// it is in a Page.
type Page struct {
	Name  string
	Stamp Stamp  // of the commit that last changed it
	Sum   uint32 // CRC-32C over name and data
	Data  []byte
}

// ActivePage is the name of the page that marks a key whose activation has work of its own. The
// sweep starts such an activation again on whichever member owns the key.
const ActivePage = "@active"

// Prefixes of pages that are not part of a key's state, see Beside.
const (
	RequestPrefix = "@req"  // pages in which a key remembers requests
	HistoryPrefix = "@past" // pages in which a watched key keeps its last changes
)

// FirstRequestPage is the name of the page that begins with the first request of a key. Most keys
// have no other page of requests.
const FirstRequestPage = RequestPrefix + "/000000000000"

// DuePage is the name of the page that marks a key with changes that a feed lacks. Like ActivePage,
// it makes the sweep start the activation again.
const DuePage = HistoryPrefix + ".due"

// isActive reports whether an actor has work of its own.
func isActive(pages Pages) bool {
	_, active := pages.Get(ActivePage)
	return active
}

// isDue reports whether a feed lacks changes of a key. They must not be forgotten.
func isDue(pages Pages) bool {
	_, due := pages.Get(DuePage)
	return due
}

// Beside reports whether a page is kept beside the state of its key. Such pages have their own
// limits, and they stay when the state is deleted.
func Beside(page string) bool {
	return strings.HasPrefix(page, RequestPrefix) || strings.HasPrefix(page, HistoryPrefix)
}

// RemembersRequests reports whether a page is one in which a key remembers requests.
func RemembersRequests(page string) bool { return strings.HasPrefix(page, RequestPrefix) }

// Stage is the stage of the active step in a placement.
type Stage uint8

const (
	Stable Stage = iota // no step is active
	Copy                // members copy the keys that they gain; only quorums on Base count
	Switch              // quorums on Base and on Next count
)

func (s Stage) String() string { return [...]string{"stable", "copy", "switch"}[s%3] }

// MemberInfo is the engine's part of a member's entry in the placement.
type MemberInfo struct {
	ID          string
	Incarnation uint64
	Start       uint64 // number drawn by this start of the incarnation; 0 if the log was not told
	Address     string
	Yields      bool // starting or stopping: it owns keys only if no other replica is up and complete
	Down        bool
	Refilling   bool
	GivenUp     bool   // an operator declared its data lost, and it has not filled again since
	Marked      uint64 // revision at which Incarnation, Start, Down or Refilling last changed
	Types       uint64 // id of the TypeSet that the member can run; 0: it can run all types
}

// Watched names keys that somebody watches together: those of a type that begin with a prefix.
// Their changes are announced to the feed with this id, see Feed.
type Watched struct {
	ID           uint64 // no other Watched ever has it
	Type, Prefix string
}

// Placement is what the engine needs of the log's placement. It must not be changed after it was
// handed to a Core.
type Placement struct {
	Revision   uint64 // orders placements; two placements with the same revision are equal
	Version    uint64 // quorums do not change within one version
	Cluster    int    // version of the cluster; new kinds of messages and new fields wait for it, see package upgrade
	StageBegan uint64 // version at which the active step's current stage began
	StepBegan  uint64 // version at which the active step began
	Stage      Stage
	Base       []ring.Member // sorted by id
	Next       []ring.Member // equal to Base when stable
	Target     []ring.Member
	Members    []MemberInfo // sorted by id
	Ring       ring.Params
	Replicas   map[string]int // replica count by actor type; "" is the default, which also applies to types with 0
	Types      []TypeSet      // the type sets that Members refer to
	Kept       []Kept         // members that keep their keys with one replica
	Watched    []Watched      `json:",omitempty"` // each change of the list comes with a new version
	// NoSingles is true if no key with one replica was ever used, not even read. The log is told
	// before the first use. From then on, promises that one member made alone must be known
	// wherever its keys go.
	NoSingles bool

	// NextReplicas and NextKept belong to Next, as Replicas and Kept belong to Base. They differ
	// from Replicas and Kept in a step that does not change the ring.
	NextReplicas map[string]int
	NextKept     []Kept
	Lost         uint64       // version of the newest declare-lost, 0 if none
	Rate         int64        // limit for transfers into one member, in bytes per second; 0 for no limit
	Streams      int          // how many pulls one member may have in progress, for all its shards together
	Made         []*ring.Ring // rings that are already built for some of these sets; may be nil
}

// Kept is a member that keeps its keys with one replica. Ring is the ring from when the member went
// down. It determines which keys these are.
type Kept struct {
	Member string
	Ring   []ring.Member
}

func (k Kept) equal(o Kept) bool { return k.Member == o.Member && slices.Equal(k.Ring, o.Ring) }

// Member returns the member with an id, and whether there is one.
func (p *Placement) Member(id string) (MemberInfo, bool) {
	if m := p.member(id); m != nil {
		return *m, true
	}
	return MemberInfo{}, false
}

// member returns the member with an id, or nil.
func (p *Placement) member(id string) *MemberInfo {
	lo, hi := 0, len(p.Members)
	for lo < hi {
		m := (lo + hi) / 2
		if p.Members[m].ID < id {
			lo = m + 1
		} else {
			hi = m
		}
	}
	if lo < len(p.Members) && p.Members[lo].ID == id {
		return &p.Members[lo]
	}
	return nil
}

// where describes the version, the active step, if any, and the stage for error texts.
func (p *Placement) where() string {
	step := ""
	if steps, err := ring.Chain(p.Base, p.Next, nil); err == nil && len(steps) > 0 {
		step = fmt.Sprintf(", step %s", steps[0])
	}
	return fmt.Sprintf("version %d%s, stage %s", p.Version, step, p.Stage)
}

// CopyMeta is a copy without its pages.
type CopyMeta struct {
	Promised Epoch
	Stamp    Stamp
}

// StoredCopy is one copy as a store keeps it.
type StoredCopy struct {
	Key   Key
	Meta  CopyMeta
	Pages []Page // sorted by name; a deleted key has only pages that remember requests
}

// Request is a message for an actor. It travels unchanged from the caller to the handler. Each type
// that carries it adds what holds only there, such as the time left.
type Request struct {
	Key       Key
	Method    string
	Body      []byte // never changes
	RequestID string // "" for none
	Over      uint64 // the caller has ended all requests of the same series with lower numbers, see kinds.ClientSession; 0: RequestID has no number
	Path      []Key  // the keys whose handlers wait for the answer, starting with the first caller
	Generated bool   // RequestID was generated for this request, so its key remembers it for seconds only
	ReadLocal bool   // a read may be answered from the owner's state without asking its replicas
	Metadata  string // see internal/metadata; at most MaxMetadataBytes bytes
}

// size returns what a message counts for Limits.HeldBytes. Changes on the way to a feed do not count,
// because a low limit would stop the feed permanently. Each feed gets one such message at a time.
func (r *Request) size() int {
	if r.Method == DoneMethod && r.Key.Type == FeedType {
		return 0
	}
	return len(r.Body) + len(r.Metadata)
}

// Code is the outcome of a call or of a request to a replica.
type Code uint8

const (
	CodeOK             Code = iota
	CodeUnavailable         // not run: there was no quorum, or the key was not ready in time; Text names the missing members
	CodeUnknownOutcome      // the call may or may not have taken effect
	CodeOverloaded          // not run: a limit was reached
	CodeRejected            // the call is wrong; Text tells how to fix it
	CodeRedirect            // not run here; Owner is the member to ask, if known
	CodeApp                 // the handler returned an error (AppCode, Text)
	CodeStale               // replica: the sender's version is behind the key's fence
	CodeRefused             // replica: a higher epoch is promised
	CodeNeedFull            // replica: it lacks the state before this commit
	CodeReceiving           // replica: the key is not filled on this member yet
	CodeMoved               // replica: it is in no replica set that counts for the key at this version
	CodeClosing             // not run: the member is stopping
	CodeCollected           // replica: it has forgotten its promises for the key, and they may have been higher
)

func (c Code) String() string {
	return [...]string{"ok", "unavailable", "unknown-outcome", "overloaded", "rejected", "redirect", "app", "stale",
		"refused", "need-full", "receiving", "moved", "closing", "collected"}[c]
}

// Result is the answer to a call.
type Result struct {
	Code    Code
	AppCode uint16
	Text    string
	Body    []byte
	Stamp   Stamp  // stamp of the state that the answer reflects; for a write, the write's own stamp
	Owner   string // with CodeRedirect
	Version uint64 // version of the placement that the answer is based on
	Left    bool   // see Executed.Left; true if it was set for this run of the message or an earlier one
}

// String returns the placement's version, revision, stage and member sets in short notation.
func (p *Placement) String() string {
	ids := func(ms []ring.Member) string {
		out := "{"
		for i, m := range ms {
			if i > 0 {
				out += ","
			}
			out += m.ID
		}
		return out + "}"
	}
	s := fmt.Sprintf("v%d.%d %s %s", p.Version, p.Revision, p.Stage, ids(p.Base))
	if p.Stage != Stable {
		s += "->" + ids(p.Next)
	}
	return s
}

package admin

import (
	"fmt"
	"time"

	"chainmail/internal/binenc"
)

// Member is the placement's record of one member. Start, Nonce, Marked, Types, Code and Since
// belong to the membership protocol. They are not promised, and may change with every version.
type Member struct {
	ID string `json:"id"`
	// Incarnation is 0 if the member has not registered yet, or if its copies were declared lost
	// while it was down.
	Incarnation uint64 `json:"incarnation"`
	// Start is the start ID, a random number that changes with every restart of the member. It is
	// 0 if the member has not reported one.
	Start uint64 `json:"start,omitempty"`
	// Nonce is a random number that the member has written to its store after a copy of that store
	// was started. Copies lack it, and are refused. It is 0 if there was none since the last start.
	Nonce   uint64 `json:"nonce,omitempty"`
	Durable bool   `json:"durable,omitempty"` // its store survives a restart
	// StoreMissing is set if the member has started with an empty store, and the others cannot
	// supply all keys of its durable one. It is down until that store is back, the others can supply
	// its keys, or an operator declares its copies lost.
	StoreMissing bool `json:"store_missing,omitempty"`
	// GivenUp is set from when an operator declares the member's copies lost until it has
	// refilled.
	GivenUp  bool   `json:"given_up,omitempty"`
	Address  string `json:"address"`        // host:port of the cluster transport
	HTTP     string `json:"http"`           // host:port of the HTTP API, "" if none
	Zone     string `json:"zone,omitempty"` // failure domain, such as a rack; replicas are spread over zones
	Weight   int    `json:"weight"`         // relative size of its part of the ring
	State    State  `json:"state"`
	Cause    Cause  `json:"cause,omitempty"`
	Phase    Phase  `json:"phase,omitempty"`
	Down     bool   `json:"down,omitempty"`      // it does not answer the Raft leader, or has stopped
	DiskFull bool   `json:"disk_full,omitempty"` // it has told the leader that it has no space for more copies
	// Drained is set for a member that has left after the replicas had acknowledged all its copies.
	// It is not set if the cluster has gone on without the member.
	Drained bool `json:"drained,omitempty"`
	// Refilling is set for a member that has lost its copies. It does not count in the quorum of a
	// key until it has filled that key again.
	Refilling bool `json:"refilling,omitempty"`
	// Marked is the placement revision at which Incarnation, Start, Down or Refilling last changed.
	// It lets a reader that has skipped revisions detect such a change, even one that was reverted.
	Marked uint64 `json:"marked,omitempty"`
	// NonVoter members never get a Raft vote.
	NonVoter bool `json:"non_voter,omitempty"`
	// Types identifies the set of actor types in the member's binary: members with the same value
	// have the same types. 0 means that the member has not reported its types and is assumed to
	// have all.
	Types uint64 `json:"types,omitempty"`
	// Code is a checksum of its program, or 0 if that has neither indexes nor schema versions.
	Code  uint32 `json:"code,omitempty" since:"5"`
	Since uint64 `json:"since,omitempty" since:"5"` // the revision from which some member has had that Code
	// Program is the version of the member's binary. It is informational only.
	Program string `json:"program,omitempty"`
	// Supports has the cluster versions that its binary supports. It is zero if a recovery has lost
	// the member's registration, until its next start.
	Supports Versions `json:"supports,omitzero"`
}

// StateText returns the member's state and cause, as in "active" or "leaving (down)".
func (m Member) StateText() string {
	if m.Cause == NoCause {
		return m.State.String()
	}
	return fmt.Sprintf("%s (%s)", m.State, m.Cause)
}

// State is a member's position in its life cycle. Only entries of the Raft log change it. It says
// nothing about the member's health. docs/internals/membership.md has the transitions.
type State uint8

const (
	// Standby members follow the Raft log, but are not on the ring and own no keys.
	Standby State = iota
	// Joining members are added by the running change, and their step has not ended.
	Joining
	// Active members are on the ring, and the running change does not remove them.
	Active
	// Leaving members are removed by the running change, and their step has not ended.
	Leaving
	// Draining members are off the ring, and hand over their remaining copies.
	Draining
	// Left is final for an incarnation. Such a member is listed only until its process has ended.
	Left
)

var stateNames = binenc.Names{"standby", "joining", "active", "leaving", "draining", "left"}

// String returns the value's name in lower case.
func (s State) String() string { return stateNames.Name(uint8(s)) }

// MarshalText encodes the state as its name in lower case.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText parses the name of a state.
func (s *State) UnmarshalText(b []byte) error { return stateNames.Parse(b, (*uint8)(s)) }

// Cause tells why a member leaves the ring, or is not on it.
type Cause uint8

const (
	// NoCause is the cause of a member that nobody has removed from the ring.
	NoCause Cause = iota
	// CauseRequested means that an operator has removed the member, or that it has called Leave. It
	// does not return by itself. An Active member with this cause stays in place of a dead one, and
	// leaves when that is back.
	CauseRequested
	// CauseDown means that the leader has removed the member because it was down. The leader puts
	// it back on the ring when it is up again.
	CauseDown
	// CauseShutdown means that the member leaves until its next start. See
	// ChangeRequest.UntilRestart.
	CauseShutdown
)

var causeNames = binenc.Names{"none", "requested", "down", "shutdown"}

// String returns "none", "requested", "down" or "shutdown".
func (c Cause) String() string { return causeNames.Name(uint8(c)) }

// MarshalText encodes the cause as String does.
func (c Cause) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText parses the name of a cause.
func (c *Cause) UnmarshalText(b []byte) error { return causeNames.Parse(b, (*uint8)(c)) }

// Phase is the lifecycle phase of a member's process, from its registration to its shutdown. The
// phase decides who owns keys but never affects quorums: a member counts as a replica in every
// phase. Until the next restart, it only moves forward: Starting, Serving, Stopping, Stopped.
type Phase uint8

const (
	// Serving members own their keys.
	Serving Phase = iota
	// Starting members were already on the ring and have just restarted. Other replicas own their
	// keys until the member sees its new start ID in the placement, and has heard from its peers.
	Starting
	// Stopping members pass the ownership of their keys to the other replicas and then exit.
	Stopping
	// Stopped members have shut down cleanly. They are down until they restart and register.
	Stopped
)

var phaseNames = binenc.Names{"serving", "starting", "stopping", "stopped"}

// String returns the value's name in lower case.
func (p Phase) String() string { return phaseNames.Name(uint8(p)) }

// MarshalText encodes the phase as its name in lower case.
func (p Phase) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText parses the name of a phase.
func (p *Phase) UnmarshalText(b []byte) error { return phaseNames.Parse(b, (*uint8)(p)) }

// Versions is the inclusive range of cluster versions that a binary supports.
type Versions struct {
	Oldest int `json:"oldest"`
	Newest int `json:"newest"`
}

// Has reports whether cluster version n is in the range.
func (v Versions) Has(n int) bool { return n >= v.Oldest && n <= v.Newest }

// String returns the versions in the form "version 1" or "versions 1 to 3".
func (v Versions) String() string {
	if v.Oldest == v.Newest {
		return fmt.Sprintf("version %d", v.Newest)
	}
	return fmt.Sprintf("versions %d to %d", v.Oldest, v.Newest)
}

// Check is the result of one readiness check of a member.
type Check struct {
	Name string `json:"name"` // for example "filled", "disk" or "memory"
	OK   bool   `json:"ok"`
	Why  string `json:"why,omitempty"` // why the condition is not met
}

// MemberStatus is the status of a member, as the member itself reports it. Its many fields are one
// flat object in the HTTP API.
type MemberStatus struct {
	Member
	Cordoned    bool          `json:"cordoned,omitempty"`     // it owns a key only if no other replica can
	Reachable   bool          `json:"reachable"`              // it has answered the request for its status
	Error       string        `json:"error,omitempty"`        // why the member is not reachable
	Problem     string        `json:"problem,omitempty"`      // why a reachable member cannot serve, or accepts no more copies
	Overload    string        `json:"overload,omitempty"`     // why a call made at it was refused in the last 10 seconds
	Role        string        `json:"role"`                   // in Raft: voter, non-voter or none
	Leader      bool          `json:"leader"`                 // it is the Raft leader
	Version     uint64        `json:"version"`                // of its placement
	Revision    uint64        `json:"revision"`               // number of Raft entries that have changed its placement
	LogLag      uint64        `json:"log_lag"`                // Raft log entries by which it lags behind the reporting member
	Applied     uint64        `json:"applied_index"`          // index of the last Raft entry that it has applied
	LastContact time.Duration `json:"last_contact_ns"`        // time since it heard from the leader; 0 on the leader
	Copies      int           `json:"copies"`                 // number of keys of which it stores a copy
	Activations int           `json:"activations"`            // number of keys that are active on it
	Queued      int           `json:"queued"`                 // messages queued until their key is ready
	Calls       int           `json:"calls"`                  // calls made at this member and not answered yet
	Orphans     int           `json:"orphans"`                // copies of keys that it no longer replicates, awaiting handover
	Sweeping    bool          `json:"sweeping,omitempty"`     // it has not found all orphans of the current placement yet
	Complete    bool          `json:"complete"`               // it holds all keys of its ranges
	Registered  bool          `json:"registered"`             // its placement lists its present process
	BrokenLinks [][2]string   `json:"broken_links,omitempty"` // pairs of members that cannot reach each other
	Yielding    []string      `json:"yielding,omitempty"`     // members that start, return, stop, are slow or have a wrong clock
	Filling     []Filling     `json:"filling,omitempty"`      // its fetches of copies that are in progress
	TakenKeys   uint64        `json:"taken_keys"`             // key states received from other members' copies
	BytesIn     uint64        `json:"bulk_bytes_in"`          // bytes of bulk transfers received since it started
	BytesOut    uint64        `json:"bulk_bytes_out"`         // bytes of bulk transfers sent since it started
	Uptime      time.Duration `json:"uptime_ns"`              // time since it started
	Store       StoreStatus   `json:"store"`
	Clock       time.Time     `json:"clock,omitzero"` // its wall clock when it answered
	// ClockOffset is how far Clock is ahead of the cluster time, to within a second.
	ClockOffset time.Duration `json:"clock_offset_ns"`
	// Seen maps conditions in the cluster, such as a member being down, to how long this member
	// has observed them.
	Seen map[string]time.Duration `json:"seen_ns,omitempty"`
	// UnconfirmedBy lists the members that may still route calls for this member's keys to other
	// replicas.
	UnconfirmedBy []string `json:"unconfirmed_by,omitempty"`
	// FailedIndexes lists, as TYPE/INDEX, the indexes for which some of its copies have failed; see
	// IndexStatus.Failed.
	FailedIndexes []string `json:"failed_indexes,omitempty"`
	// AbandonedTypes lists the actor types of which it stores keys, and that no member has any more.
	AbandonedTypes []string `json:"abandoned_types,omitempty"`
	// Wiped reports that the member runs without its Raft log, so that it cannot vote.
	Wiped bool `json:"wiped,omitempty"`
	// Backup is what the member knows about the scheduled backups. It is nil if it has no destination for them.
	Backup *BackupStatus `json:"backup,omitempty"`
}

// StoreStatus describes the disk and the key cache of a member. What its store does not know is 0.
type StoreStatus struct {
	DiskBytes           int64 `json:"disk_bytes"`              // size of the store's files
	FreeBytes           int64 `json:"free_bytes"`              // free space of their file system
	CompactionDebtBytes int64 `json:"compaction_debt_bytes"`   // estimate of what compactions have to rewrite
	ReserveBytes        int64 `json:"reserve_bytes,omitempty"` // the part of FreeBytes that keys cannot use
	Full                bool  `json:"full,omitempty"`          // only the reserve is free, so it stores no new data
	// ArchiveBytes is the size of the copies that the member has set aside after its removal. It
	// deletes them as soon as the other members can supply every key.
	ArchiveBytes int64 `json:"archive_bytes,omitempty"`
	// CacheHitRate is the fraction of lookups since the start that found their key in memory.
	CacheHitRate float64 `json:"cache_hit_rate"`
}

// Filling is the progress of a member that fetches copies from other members.
type Filling struct {
	What string `json:"what"` // "step" for a step of a change, "refill" for a member that lost its copies
	Done bool   `json:"done"` // the fetch is complete
	// Copied is the progress of the bulk copy, from 0 to 1. In a change it includes the ranges of later steps.
	// The member then compares its copies with those of the sources.
	Copied float64 `json:"copied"`
	Wanted int     `json:"wanted"` // keys whose state is known to be missing
	Keys   int     `json:"keys"`   // keys whose state has been received
	Bytes  int     `json:"bytes"`  // size of these states in bytes
	// KeysLeft and BytesLeft estimate what remains, from Copied. They are -1 until an estimate is possible.
	KeysLeft  int           `json:"keys_left"`
	BytesLeft int           `json:"bytes_left"`
	TimeLeft  time.Duration `json:"time_left_ns,omitempty"` // of the bulk copy or the comparison; 0 if unknown
	Sources   []FillSource  `json:"sources"`                // the members that it fetches from; at most 8, the unfinished ones first
}

// FillSource is a member from which another member fetches copies.
type FillSource struct {
	Member    string        `json:"member"`
	Fraction  float64       `json:"fraction"`                    // fraction of the token space that has been compared, 0 to 1
	Done      bool          `json:"done"`                        // it has sent everything that was requested
	Why       string        `json:"why,omitempty"`               // why it sends nothing now
	LastError string        `json:"last_error,omitempty"`        // not cleared by later successes
	ErrorAge  time.Duration `json:"last_error_age_ns,omitempty"` // time since LastError
}

// Conflict describes a peer that belongs to another cluster, or to a second, independent Raft log of
// this cluster (a split brain).
type Conflict struct {
	Member    string `json:"member"`         // ID of the peer
	Address   string `json:"address"`        // without the port if the peer opened the connection
	ClusterID string `json:"cluster_id"`     // of the peer
	Own       string `json:"own_cluster_id"` // cluster ID of the reporting member
	Text      string `json:"text"`           // the conflict in words, with the remedy
}

// IsSplit reports whether the peer belongs to the same cluster, but follows another Raft log.
func (c Conflict) IsSplit() bool { return c.ClusterID == c.Own }

// Error returns the description of the conflict, with its remedy.
func (c Conflict) Error() string { return c.Text }

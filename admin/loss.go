package admin

import (
	"slices"
	"time"
)

// LossRequest names the members whose copies an operator declares lost. Data that only these
// members had is lost permanently.
type LossRequest struct {
	Members       []string `json:"members"`                  // their IDs
	ExpectVersion uint64   `json:"expect_version,omitempty"` // version of the reviewed LossPlan; 0: any
	By            string   `json:"by,omitempty"`             // who asked for it; informational only
	Why           string   `json:"why,omitempty"`            // the reason given
}

// LossPlan shows what data would be lost if the copies of some members were declared lost. It is
// the result of a dry run of chainmail.Admin.DeclareLost. It is valid for one version of the
// placement.
type LossPlan struct {
	Version uint64       `json:"version"` // the value for LossRequest.ExpectVersion
	Members []LossMember `json:"members"`
	Others  []string     `json:"others"`           // members of the ring that are up and not refilling
	Types   []LossOfType `json:"types"`            // the estimated loss, by actor type
	Silent  []string     `json:"silent,omitempty"` // members of Others that did not report what they hold
}

// LossMember is a member whose copies would be declared lost.
type LossMember struct {
	ID          string `json:"id"`
	Incarnation uint64 `json:"incarnation"`
	Down        bool   `json:"down"`     // false: it is running, but has lost its data
	GivenUp     bool   `json:"given_up"` // its copies were already declared lost
	OnRing      bool   `json:"on_ring"`  // it must fill again, or be removed
	Pinned      int    `json:"pinned"`   // number of its pinned keys, which no other member has
}

// LossOfType estimates how many keys of one actor type would lose data if some members' copies
// were declared lost, as fractions of the token space and as numbers of keys.
type LossOfType struct {
	Type       string  `json:"type"`        // "" for all types with the default count
	Replicas   int     `json:"replicas"`    // the type's replica count
	Empty      float64 `json:"empty"`       // fraction that loses all replicas: these keys start empty
	Behind     float64 `json:"behind"`      // fraction that loses a majority: recent writes may be missing
	Keys       int     `json:"keys"`        // number of keys, according to the other members; -1: unknown
	KeysEmpty  int     `json:"keys_empty"`  // Keys times Empty; -1: unknown
	KeysBehind int     `json:"keys_behind"` // Keys times Behind; -1: unknown
}

// Loss records that an operator declared the copies of some incarnations lost.
type Loss struct {
	Version uint64 `json:"version"`       // placement version of the declaration
	Bans    []Ban  `json:"bans"`          // the incarnations that were declared lost
	By      string `json:"by,omitempty"`  // who asked for it; informational only
	Why     string `json:"why,omitempty"` // the reason given
}

// Ban names an incarnation whose messages are refused. The placement keeps the latest 128 bans.
type Ban struct {
	Member      string `json:"member"`
	Incarnation uint64 `json:"incarnation"`
}

// RecoveryRequest asks to start a new Raft log after a majority of the voters was lost. Plan is
// the ID of the RecoveryPlan that the operator has reviewed.
type RecoveryRequest struct {
	Plan string `json:"plan"`
	By   string `json:"by,omitempty"`  // who asked for it; informational only
	Why  string `json:"why,omitempty"` // the reason given
}

// RecoveryPlan shows how a new Raft log would be started after a majority of the voters was lost,
// and what data may be lost. It is the result of a dry run of chainmail.Admin.Recover.
type RecoveryPlan struct {
	ID          string    `json:"id"`                    // the value for RecoveryRequest.Plan
	Version     uint64    `json:"version"`               // of the newest surviving placement
	Newest      string    `json:"newest"`                // the member with the newest log
	Written     time.Time `json:"written"`               // when the last entry of that log was written; zero: unknown
	Voters      []string  `json:"voters"`                // voters of the new log
	Lost        []string  `json:"lost"`                  // voters that do not answer, and that the new log leaves out
	Unreachable []string  `json:"unreachable,omitempty"` // other members that do not answer
	Change      string    `json:"change,omitempty"`      // ID of the running change, which is aborted
	Loss        LossPlan  `json:"loss"`                  // keys that depend on the missing members
}

// Recovery records that an operator has recovered from the loss of a majority of the voters, by
// starting a new Raft log from the surviving members. Forgot, the type Gap and the methods belong
// to the membership protocol. They are not promised, and may change with every version.
type Recovery struct {
	Version uint64   `json:"version"`          // the first placement version of the new log
	Lost    []string `json:"lost"`             // voters of the old log that the new one leaves out
	At      int64    `json:"at"`               // Unix milliseconds; informational only
	By      string   `json:"by,omitempty"`     // who asked for it; informational only
	Why     string   `json:"why,omitempty"`    // the reason given
	Forgot  []Gap    `json:"forgot,omitempty"` // versions skipped by all recoveries, oldest first
}

// IsInLostLog reports whether a placement version can have existed only in an old Raft log that a
// recovery has replaced. A member that has seen such a version may have dropped keys that moved to
// other members at that version, so its copies cannot be relied on. It returns false if r is nil.
func (r *Recovery) IsInLostLog(version uint64) bool {
	return r != nil && slices.ContainsFunc(r.Forgot, func(g Gap) bool { return g.After < version && version < g.Before })
}

// Began returns the first placement version of the recovered Raft log, or 0 if r is nil.
func (r *Recovery) Began() uint64 {
	if r == nil {
		return 0
	}
	return r.Version
}

// Gap is the range of placement versions, strictly between After and Before, that was skipped when
// a new Raft log was started after the loss of a majority. Such versions can have existed only in
// the lost log.
type Gap struct {
	After  uint64 `json:"after"`
	Before uint64 `json:"before"`
}

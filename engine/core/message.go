package core

import (
	"time"

	"chainmail/ring"
)

// Message is one protocol message between members.
type Message struct {
	From, To string
	FromInc  uint64 // sender's incarnation
	Version  uint64 // sender's placement version
	Shard    uint8  // of the keys; the message goes from one Core of this shard to another one
	Cluster  uint8  // sender's version of the cluster, which decides what fields the message has; 0: 1
	Sent     Time   // on the sender's clock, which a restart does not set back; the shell sets it
	Body     Body
	came     Time // when it began to wait for a placement; 0: it did not wait
}

// Body is one of the message kinds below.
type Body interface{ Kind() Kind }

// Kind is the number of a body's type on the wire.
type Kind uint8

const (
	KindAsk Kind = iota + 1
	KindAnswer
	KindPrepare
	KindPromise
	KindAccept
	KindAccepted
	KindConfirm
	KindConfirmed
	KindPull
	KindPulled
	KindFetch
	KindFetched
	KindOffer
	KindOffered
	KindRelease
	KindReleased
	KindPurge
	KindWantNewPlacement
	KindNewPlacement
	KindEmpty
	KindEmptied
)

// Ask carries a caller's message to the owner.
type Ask struct {
	ID uint64 // number of this attempt at the sender; 0: nobody waits for an answer
	Request
	Again    uint64        // number of the first attempt, if its answer may have been lost; see answersLost
	Tried    time.Duration // as in Execute
	Pass     bool          // the sender does not reach the owner: pass the message on
	Deadline Time          // on the wire: the time left until then
}

// A message that is sent for the first time may be on its way for freshOnWay, and wait for
// freshWaiting, without being taken for a repeated one. One case is not covered, see
// docs/guarantees.md: the caller repeats its request sooner than that, on a key that forgets the
// request even sooner.
const (
	freshOnWay   = 200 * time.Millisecond
	freshWaiting = 500 * time.Millisecond
)

// Delayed notes that a message was on its way for d longer than others. This matters only for
// messages with a request id. After a long delay the caller may have repeated the request
// elsewhere, and the request may have been run and forgotten there.
func (a *Ask) Delayed(d time.Duration) {
	if a.RequestID != "" && (a.Tried > 0 || d > freshOnWay) {
		a.Tried = longer(a.Tried, d)
	}
}

// Answer answers an Ask.
type Answer struct {
	ID     uint64
	Result Result
}

// Prepare asks replicas to promise an epoch. Have is the stamp of the state that the owner already
// holds. A promise brings pages only if the replica has a higher stamp.
type Prepare struct {
	Op    uint64
	Key   Key
	Epoch Epoch
	Have  Stamp
}

// Promise answers a Prepare with CodeOK, CodeRefused (Promised is higher), CodeReceiving, CodeMoved
// or CodeStale.
type Promise struct {
	Op       uint64
	Key      Key
	Code     Code
	Promised Epoch
	Stamp    Stamp
	Pages    []Page // all pages, if Stamp is above Have
}

// Accept asks replicas to store a commit. A commit may hold several writes: Stamp is that of the
// last one. A delta (Full is false) applies only to a copy whose stamp is exactly Prev.
type Accept struct {
	Op      uint64
	Key     Key
	Stamp   Stamp
	Prev    Stamp
	Full    bool
	Pages   []Page   // the changed pages, or with Full all; shared, so nobody may change the list
	Removed []string // names of removed pages

	token hashed
}

// Accepted answers an Accept with CodeOK, CodeRefused, CodeCollected, CodeNeedFull, CodeReceiving,
// CodeMoved or CodeStale.
type Accepted struct {
	Op       uint64
	Key      Key // Key and Promised may be zero with CodeOK
	Code     Code
	Promised Epoch
}

// Confirm asks replicas whether an epoch still holds: they must not have promised a higher one.
type Confirm struct {
	Op    uint64
	Key   Key
	Epoch Epoch
}

// Confirmed answers a Confirm with CodeOK, CodeRefused, CodeCollected, CodeReceiving, CodeMoved or
// CodeStale.
type Confirmed Accepted

// PullMode is the purpose of a Pull.
type PullMode uint8

const (
	// PullCopy is for the copy stage. It asks for gained keys. The answers do not prove
	// completeness yet.
	PullCopy PullMode = iota + 1
	// PullSwitch is for the switch stage. It asks for gained keys, and for all kept keys whose
	// replica set shrinks.
	PullSwitch
	// PullRefill asks for the keys of Base that the asking member lost.
	PullRefill
)

// Pull asks a source for its copies of the keys that the asking member must hold, in the order of
// tokens.
type Pull struct {
	Session uint64 // StepBegan or, for a refill, the asking member's incarnation
	Mode    PullMode
	Seq     uint64     // number of this request; the answer repeats it
	From    ring.Token // first token asked for
	// Since asks only for copies that changed after this sequence number, which the source gave in
	// its run Run. 0 asks for all.
	Since uint64
	Run   uint64
	// Bring asks only for the copies whose pages this source is the one to bring (see bringer). The
	// answer does not prove completeness.
	Bring bool
	// Sums are checksums of what the asking member holds, one for each bucket, beginning with the
	// bucket of From. The source sends nothing of a bucket for which it has the same sum.
	Sums []uint64
	One  bool // asks for the key Key alone
	Key  Key
}

// SentCopy is a copy in a message, with its pages if Has is true.
type SentCopy struct {
	Key   Key
	Meta  CopyMeta
	Has   bool // Pages are included
	Pages []Page
}

// Pulled answers a Pull for the tokens From to To, both included. This range never wraps. If Done
// is true, it ends with the last token of the circle.
//
// CodeReceiving means that the source is not complete itself. Empty then reports that it has filled
// nothing. CodeStale means that the source has another version or step. CodeMoved means that it
// does not hold the one key asked for.
type Pulled struct {
	Session uint64
	Mode    PullMode
	Seq     uint64
	Code    Code
	Empty   bool
	From    ring.Token
	To      ring.Token
	Done    bool
	One     bool
	Key     Key
	Now     uint64 // the source's sequence number; the first answer of a pass gives the next Since
	Run     uint64 // the source's run, to which Now belongs
	Entries []SentCopy
}

// Fetch asks for whole copies of some keys.
type Fetch struct {
	Session uint64
	Seq     uint64
	Keys    []Key
}

// Fetched answers a Fetch. Rest lists the keys whose copies did not fit.
type Fetched struct {
	Session uint64
	Seq     uint64
	Entries []SentCopy
	Rest    []Key
}

// Offer offers copies to a member that should hold them. The sender is going to drop them, or the
// receiver may have missed them. They are offered without pages first. The pages follow if the
// receiver answers CodeNeedFull.
type Offer struct {
	Seq     uint64
	Entries []SentCopy
}

// Offered answers an Offer, entry by entry. CodeOK means that the replica's copy is not older than
// the offered one. CodeNeedFull asks for the pages. CodeRefused means that a higher epoch is
// promised. CodeReceiving, CodeMoved and CodeStale mean the same as in other answers.
type Offered struct {
	Seq     uint64
	Answers []OfferAnswer
}

// OfferAnswer is the answer to one offered copy.
type OfferAnswer struct {
	Key   Key
	Offer Stamp // the stamp that was offered
	Code  Code
	Stamp Stamp // the stamp that the replica holds now
}

// Release asks the former owner of a key to finish its commits and to end its activation.
type Release struct {
	Op       uint64
	Key      Key
	Revision uint64 // of the placement that makes the sender the owner
}

// Released answers a Release: the key has no activation at the former owner any more.
type Released struct {
	Op  uint64
	Key Key
}

// Empty asks the members of a replica set, while no change is under way, about copies without a
// state: whether they hold the same ones, and have no activation of those keys.
type Empty struct {
	Seq    uint64
	Copies []SentCopy // without pages
}

// Emptied answers an Empty. Kept lists the copies for which the answer is no, as the answering
// member holds them.
type Emptied struct {
	Seq  uint64
	Kept []SentCopy // without pages
}

// Purge tells the members of a replica set to forget copies without a state. All of them hold the
// same ones.
type Purge struct{ Copies []SentCopy }

// WantNewPlacement asks the receiver for its placement, if that is newer than Revision.
type WantNewPlacement struct{ Revision uint64 }

// NewPlacement carries the sender's placement.
type NewPlacement struct{ Placement *Placement }

func (*Ask) Kind() Kind              { return KindAsk }
func (*Answer) Kind() Kind           { return KindAnswer }
func (*Prepare) Kind() Kind          { return KindPrepare }
func (*Promise) Kind() Kind          { return KindPromise }
func (*Accept) Kind() Kind           { return KindAccept }
func (*Accepted) Kind() Kind         { return KindAccepted }
func (*Confirm) Kind() Kind          { return KindConfirm }
func (*Confirmed) Kind() Kind        { return KindConfirmed }
func (*Pull) Kind() Kind             { return KindPull }
func (*Pulled) Kind() Kind           { return KindPulled }
func (*Fetch) Kind() Kind            { return KindFetch }
func (*Fetched) Kind() Kind          { return KindFetched }
func (*Offer) Kind() Kind            { return KindOffer }
func (*Offered) Kind() Kind          { return KindOffered }
func (*Release) Kind() Kind          { return KindRelease }
func (*Released) Kind() Kind         { return KindReleased }
func (*Purge) Kind() Kind            { return KindPurge }
func (*Empty) Kind() Kind            { return KindEmpty }
func (*Emptied) Kind() Kind          { return KindEmptied }
func (*WantNewPlacement) Kind() Kind { return KindWantNewPlacement }
func (*NewPlacement) Kind() Kind     { return KindNewPlacement }

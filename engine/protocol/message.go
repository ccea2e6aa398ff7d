package protocol

import (
	"time"

	"chainmail/ring"
)

// Message is one protocol message between members.
type Message struct {
	From, To string
	FromInc  uint64 // sender's incarnation
	Version  uint64 // sender's placement version
	Shard    uint8  // shard of both the sending and the receiving Core
	Cluster  uint8  // sender's cluster version, which determines the encoded fields; 0 means 1
	Sent     Time   // send time on the sender's clock, monotonic across restarts; set outside the Core
	Wall     uint64 // the cluster time, in Unix seconds, that the recipient must share; 0: any
	Body     Body
	// ArrivedAt is when its recipient received it, if it may have waited since. 0 means now. It is
	// not encoded.
	ArrivedAt Time
	// Delay is how much longer it was in transit than the fastest recent message of its sender. It is
	// not encoded.
	Delay Time
}

// Body is the payload of a message between members. Each kind of message has its own type.
type Body interface{ Kind() Kind }

// Kind identifies the type of a Body on the wire.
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
	KindCopyRanges
	KindRangesCopied
	KindFetch
	KindFetched
	KindOffer
	KindOffered
	KindRelease
	KindReleased
	KindPurge
	KindTombstoneCheck
	KindTombstoneChecked
	KindCompare
	KindCompared
	KindProbe
	KindCancel
	KindDiffRanges
	KindRangesDiffed
	KindPullKey
	KindKeyPulled
	KindLossCheck
	KindLossChecked
)

// Ask carries a call from the member at which it was made to the owner of its key.
type Ask struct {
	ID uint64 // the sender's ID for this attempt; 0: nobody waits for an answer
	Request
	Again    uint64        // ID of the Ask that this one replaces, whose answer may have been lost; 0: none
	Tried    time.Duration // as in Execute
	Pass     bool          // the sender cannot reach the owner, so the recipient should relay the message
	Deadline Time          // encoded on the wire as the time remaining
}

// These delays decide whether a request still counts as a first attempt. After more than
// MaxFreshTransit in transit or MaxFreshWait in queues, its caller may have retried it elsewhere, so it
// is treated as a possible duplicate. This leaves one gap, see docs/reference/errors.md: the caller
// retries sooner than that, and the key drops the request from its dedup table sooner still.
const (
	MaxFreshTransit = 200 * time.Millisecond
	MaxFreshWait    = 500 * time.Millisecond
)

// Delayed adds d, an unusual delay in transit, to the age of the request (Tried). During a long
// delay, a retry may have been executed elsewhere and already dropped from the dedup table.
// Delayed affects only messages with a request ID, and ignores a short delay of a first
// attempt.
func (a *Ask) Delayed(d time.Duration) {
	if a.RequestID != "" && (a.Tried > 0 || d > MaxFreshTransit) {
		a.Tried = AddCapped(a.Tried, d)
	}
}

// Cancel withdraws an Ask whose caller is gone, unless it has begun to run.
type Cancel struct {
	ID  uint64 // of the Ask
	Key Key
}

// Answer carries the result of a call back to the member that sent it in an Ask.
type Answer struct {
	ID     uint64
	Result Result
}

// Prepare asks replicas to promise an epoch. Have is the stamp of the state that the owner already
// holds. A Promise includes pages only if the replica has a higher stamp.
type Prepare struct {
	Op    uint64
	Key   Key
	Epoch Epoch
	Have  Stamp
	// IsRepeat is true in a resend. A member that has not filled the key then pulls it ahead of its range.
	IsRepeat bool
	// BucketSum is as in a Probe, for the stamp Have. Unless it is zero, Pages are all pages of that copy.
	BucketSum Sum
	Pages     []Page
}

// Promise is a replica's answer to a request to promise an epoch (Prepare). It includes the
// replica's state if that is newer than the owner's. Code is CodeOK, CodeRefused (a higher epoch
// is promised), CodeReceiving, CodeMoved or CodeStale.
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
	Op       uint64
	Key      Key
	Stamp    Stamp
	Prev     Stamp
	Full     bool
	Pages    []Page   // the changed pages, or all pages if Full; shared, so it must not be modified
	Removed  []string // names of removed pages
	IsRepeat bool     // see Prepare
}

// Accepted tells the owner whether a replica has stored a commit. It answers an Accept with
// CodeOK, CodeRefused, CodeBelowFloor, CodeNeedFull, CodeReceiving, CodeStored, CodeMoved or CodeStale.
type Accepted struct {
	Op       uint64
	Key      Key // Key and Promised may be zero with CodeOK
	Code     Code
	Promised Epoch
	Debt     Debt // of what the replica receives; only with CodeNeedFull
}

// Debt is how many bytes a member's transfers are ahead of the rate limit. The member that gets it pauses
// for as long as these bytes take. It is 0 before cluster version 5.
type Debt uint64

// Confirm asks replicas whether the owner's epoch still holds, so that it may answer reads. They
// must not have promised a higher one.
type Confirm struct {
	Op       uint64
	Key      Key
	Epoch    Epoch
	IsRepeat bool // see Prepare
}

// Probe asks replicas whether their copy has a stamp and no higher promise, so that an owner
// without an epoch may answer queries. The answer is a Confirmed, with CodeRefused for no.
//
// It also goes to the writer of the stamp, if that is no replica any more. Unless that member may have a
// later write, it answers CodeOK if it still has the stamp, and otherwise CodeMoved or CodeHandedOver.
type Probe struct {
	Op       uint64
	Key      Key
	Stamp    Stamp
	IsRepeat bool // see Prepare
	// BucketSum is the sum of the key's bucket at the owner, whose copy has Stamp and no higher promise.
	// A replica with the same sum need not read its copy. It is zero if the owner has no such sum.
	BucketSum Sum
}

// Confirmed tells the owner whether a replica still accepts its epoch. It answers a Confirm with
// CodeOK, CodeRefused, CodeBelowFloor, CodeReceiving, CodeMoved or CodeStale. It also answers a Probe.
// CodeBelowFloor then means that the replica has the stamp, but may have lost a higher promise.
type Confirmed Accepted

// PullMode says what a pull is for: a bulk copy, the switch stage, or a refill.
type PullMode uint8

const (
	// PullCopy is for the bulk copy of a change, in either stage. Its answers fill no key.
	PullCopy PullMode = iota + 1
	// PullSwitch is for the switch stage. It asks for the keys that the receiver gains, and for
	// those that it keeps while their replica set shrinks.
	PullSwitch
	// PullRefill asks for all of the receiver's keys on Base, after it has lost its data.
	PullRefill
)

// PullID identifies a pull: CopyRanges, DiffRanges or PullKey. The answer repeats it.
//
// In each answer, CodeStale means that the source is at a different version or step. CodeReceiving
// means that it is refilling itself, or has not built its sums.
type PullID struct {
	Session uint64 // StepBegan or, for a refill, the receiver's incarnation
	Mode    PullMode
	Seq     uint64
}

// CopyRanges is the pull of a bulk copy. It asks for about MaxBytes of whole copies, of the types with
// the given replica counts on Base and on Next. Its answer fills no key.
type CopyRanges struct {
	PullID
	Ranges                 []TokenRange // in ascending order
	Replicas, NextReplicas int
	MaxBytes               int
	FirstKey               Key // of the first token, it asks only for the keys from this one on
}

// RangesCopied answers a CopyRanges with the copies before the token Next, where 0 is the end of the
// ring, and those of Next before NextKey. Before upgrade.TokenParts, it has no NextKey, and may lack copies
// of its last token.
type RangesCopied struct {
	PullID
	Code    Code
	Next    ring.Token
	NextKey Key
	Entries []SentCopy
}

// DiffRanges asks a source how its copies differ from the receiver's, in token order.
type DiffRanges struct {
	PullID
	From Position // the first position in ByToken that it asks for
	// Digests are the receiver's range digests, over the keys that it needs from this source. They ascend,
	// and the first has From. Before upgrade.TokenParts, they are consecutive.
	Digests []Digest
}

// RangesDiffed answers a DiffRanges. It lists the copies of the ranges whose digests differ, without
// their pages. It is complete for these ranges, except the unlisted ones, from DiffRanges.From to before Next
// or, if Done is true, to the end of the ring.
type RangesDiffed struct {
	PullID
	Code    Code
	Empty   bool // with CodeReceiving: the source is refilling, and has filled nothing yet
	Next    Position
	Done    bool
	Entries []SentCopy
	// Unlisted has the indexes of the digests with IsDivisible that may differ.
	Unlisted []int
}

// PullKey asks a source for its whole copy of one key, because a call waits for it.
type PullKey struct {
	PullID
	Key Key
}

// KeyPulled answers a PullKey. CodeMoved means that the source is not a replica of the key.
type KeyPulled struct {
	PullID
	Code    Code
	Key     Key
	Entries []SentCopy
}

// SentCopy is a key's copy as it is sent to another member: its promise and stamp, and its pages
// if Has is true.
type SentCopy struct {
	Key   Key
	Meta  CopyMeta
	Has   bool // Pages are included
	Pages []Page
}

// Fetch asks a source for the whole copies of some keys, after a pull has shown that the source's
// are newer than the receiver's.
type Fetch struct {
	Session uint64
	Seq     uint64
	Keys    []Key
}

// Fetched carries the whole copies that a receiver has asked for in a Fetch. Rest lists the keys
// whose copies did not fit.
type Fetched struct {
	Session uint64
	Seq     uint64
	Entries []SentCopy
	Rest    []Key
	Debt    Debt // of what the source sends
}

// Compare asks a replica whether it has the same copies as the sender in some ranges, which ascend
// and do not overlap. The digests cover all copies of the types with the given replica counts on
// Base and on Next.
type Compare struct {
	Seq                    uint64
	Replicas, NextReplicas int
	Digests                []Digest
}

// Compared answers a Compare. With CodeOK, it tells for each range whether the replica's copies may
// differ from the sender's. If they do not, that acknowledges their stamps, as an Offered does.
// CodeReceiving means that it has not filled all ranges, or has not built its sums. CodeStale means
// the same as in other answers.
type Compared struct {
	Seq     uint64
	Code    Code
	Differs []bool
}

// Offer offers copies to a member that should hold them, because the sender is about to drop them
// or the recipient may have missed them. The first offer omits the pages. They follow if the
// recipient answers CodeNeedFull.
type Offer struct {
	Seq     uint64
	Entries []SentCopy
	Sizes   []int // in bytes, of the copy of each entry; only under a rate limit, and from upgrade.RateDebts on
}

// Offered tells the sender of an Offer, for each copy, whether the replica holds it now. CodeOK
// means that the replica's copy is not older than the offered one. CodeNeedFull asks for the
// pages. CodeRefused means that a higher epoch is promised. CodeReceiving, CodeMoved and CodeStale
// mean the same as in other answers.
type Offered struct {
	Seq     uint64
	Answers []OfferAnswer
	Delay   Time // Message.Delay of the Offer
	Debt    Debt // of what the replica receives
}

// OfferAnswer is the answer to one offered copy.
type OfferAnswer struct {
	Key   Key
	Offer Stamp // the stamp that was offered
	Code  Code
	Stamp Stamp // the stamp that the replica holds now
}

// LossCheck follows the requests of a transfer through the same queues, to find out whether one is
// lost. Seq is higher than that of each earlier request.
type LossCheck struct{ Seq uint64 }

// LossChecked answers a LossCheck. It follows the answers to all requests that have arrived, and whose
// Seq is below Before.
type LossChecked struct{ Before uint64 }

// Release asks the former owner of a key to finish its commits and end its activation.
type Release struct {
	Op       uint64
	Key      Key
	Revision uint64 // of the placement that makes the sender the owner
}

// Released tells the new owner of a key that the former owner has no activation of it any more. It
// answers a Release.
type Released struct {
	Op  uint64
	Key Key
}

// TombstoneCheck is the first phase of tombstone garbage collection. It asks the other members of a replica
// set whether they hold the same tombstones and have no activation of those keys. It is sent only
// while no change is in progress.
type TombstoneCheck struct {
	Seq    uint64
	Copies []SentCopy // without pages
}

// TombstoneChecked is a replica's answer to the question whether some tombstones may be garbage-collected
// (TombstoneCheck). Kept lists those that may not be yet, with the replica's own promise and stamp.
type TombstoneChecked struct {
	Seq  uint64
	Kept []SentCopy // without pages
}

// Purge tells the members of a replica set to garbage-collect tombstones, after all of them have
// confirmed that they hold the same ones.
type Purge struct{ Copies []SentCopy }

func (*Ask) Kind() Kind              { return KindAsk }
func (*Answer) Kind() Kind           { return KindAnswer }
func (*Prepare) Kind() Kind          { return KindPrepare }
func (*Promise) Kind() Kind          { return KindPromise }
func (*Accept) Kind() Kind           { return KindAccept }
func (*Accepted) Kind() Kind         { return KindAccepted }
func (*Cancel) Kind() Kind           { return KindCancel }
func (*Probe) Kind() Kind            { return KindProbe }
func (*Confirm) Kind() Kind          { return KindConfirm }
func (*Confirmed) Kind() Kind        { return KindConfirmed }
func (*CopyRanges) Kind() Kind       { return KindCopyRanges }
func (*RangesCopied) Kind() Kind     { return KindRangesCopied }
func (*DiffRanges) Kind() Kind       { return KindDiffRanges }
func (*RangesDiffed) Kind() Kind     { return KindRangesDiffed }
func (*PullKey) Kind() Kind          { return KindPullKey }
func (*KeyPulled) Kind() Kind        { return KindKeyPulled }
func (*LossCheck) Kind() Kind        { return KindLossCheck }
func (*LossChecked) Kind() Kind      { return KindLossChecked }
func (*Fetch) Kind() Kind            { return KindFetch }
func (*Fetched) Kind() Kind          { return KindFetched }
func (*Compare) Kind() Kind          { return KindCompare }
func (*Compared) Kind() Kind         { return KindCompared }
func (*Offer) Kind() Kind            { return KindOffer }
func (*Offered) Kind() Kind          { return KindOffered }
func (*Release) Kind() Kind          { return KindRelease }
func (*Released) Kind() Kind         { return KindReleased }
func (*Purge) Kind() Kind            { return KindPurge }
func (*TombstoneCheck) Kind() Kind   { return KindTombstoneCheck }
func (*TombstoneChecked) Kind() Kind { return KindTombstoneChecked }

// TokenRange is the tokens from First to Last, inclusive. It never wraps around.
type TokenRange struct{ First, Last ring.Token }

// Digest is a range digest: the Sum of some copies in a range of keys. The message that carries
// it says which. If two members compute the same digest, they have the same promises and stamps,
// even if they use different placements. Before upgrade.TokenParts, it has only whole tokens and a Sum.
type Digest struct {
	KeyRange
	Sum Sum
	// IsDivisible asks the source of a DiffRanges not to list the copies of the range. If it differs, the
	// receiver sends the digests of its pieces.
	IsDivisible bool
}

// Sum identifies a set of copies. It is the XOR of a 128-bit keyed hash of each copy's key, promise
// and stamp. Pages need not be hashed, because a stamp names only one state. See
// docs/internals/handoff.md#sums for why different sets have different sums.
type Sum [2]uint64

// Xor returns the sum of the copies that are in exactly one of the two sets.
func (s Sum) Xor(o Sum) Sum { return Sum{s[0] ^ o[0], s[1] ^ o[1]} }

// IsZero reports whether s is the sum of no copies.
func (s Sum) IsZero() bool { return s == Sum{} }

// BucketBits is the number of high bits of a token that select its bucket. Each shard keeps the Sum
// of each bucket in memory. With four members, the end of a range cuts 3% of the buckets, and only
// those have to be scanned. More buckets would take more memory.
const BucketBits = 15

package protocol

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"

	"chainmail/ring"
)

// Time is a monotonic instant, in nanoseconds since an origin that the caller chooses.
type Time int64

// Key is the address of an actor.
type Key struct{ Type, Name string }

func (k Key) String() string { return k.Type + "/" + k.Name }

// Token returns the position of the key on the ring. A record has that of its actor.
func (k Key) Token() ring.Token {
	k = k.Actor()
	return ring.KeyToken(ring.HashV1, k.Type, k.Name)
}

// Hashed formats the key as its type and token. Log output uses this form, because key names may
// contain personal data. `cluster ring locate` shows the token of a key.
func (k Key) Hashed() string { return HashedKey(k.Type, k.Token()) }

// HashedKey is Key.Hashed for the key of a type that has the token t.
func HashedKey(typ string, t ring.Token) string { return fmt.Sprintf("%s/#%016x", typ, uint64(t)) }

// Epoch identifies one activation of a key, like a Paxos ballot. Version is the placement version
// when the activation first asked for promises (Prepare). Member is the owner, and Number is a
// number that it never uses again. Epochs are ordered by Version, then Number, then Member. The
// zero Epoch is below all others.
type Epoch struct {
	Version, Number uint64
	Member          string
}

// bootBits is the number of low bits of an epoch's number that hold the member's boot number
// (Config.Boot), so that a restarted member does not reuse an epoch. The higher bits hold a
// counter.
const bootBits = 20

// EpochNumber builds the Number of an epoch from a counter and from the member's boot number (the
// argument run), which grows with each restart. CountOf and BootOf extract the two parts.
func EpochNumber(count, run uint64) uint64 { return count<<bootBits | run&(1<<bootBits-1) }

// CountOf returns the counter part of an epoch's number, without the boot number. See EpochNumber.
func CountOf(number uint64) uint64 { return number >> bootBits }

// BootOf returns the low 20 bits of the boot number (Config.Boot) of the process that chose an
// epoch's number. See EpochNumber.
func BootOf(number uint64) uint64 { return number & (1<<bootBits - 1) }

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

// String formats the stamp as version.number.sequence@member. Callers get stamps in this notation
// and send them back, see kinds.ParseStamp, so it must not change.
func (s Stamp) String() string {
	b := make([]byte, 0, 64) // not Sprintf, because each answer to a write has a stamp
	for _, n := range [...]uint64{s.Epoch.Version, s.Epoch.Number, s.Seq} {
		b = append(strconv.AppendUint(b, n, 10), '.')
	}
	b[len(b)-1] = '@'
	return string(append(b, s.Epoch.Member...))
}

// Page is a named part of a key's state. A write replicates only the pages that it has changed.
// Data never changes once it is in a Page.
type Page struct {
	Name  string
	Stamp Stamp  // of the commit that last changed it
	Sum   uint32 // CRC-32C over name and data
	Data  []byte
}

// IsInternal reports whether the name of an actor type, a method or a page is reserved for the
// library. Such names begin with "@", which those of applications must not.
func IsInternal(name string) bool { return name != "" && name[0] == '@' }

// ActivePage is the name of the marker page of a key whose activation has background work, and so
// must run even without calls. The sweep restarts such an activation on whichever member owns the
// key. The runner sets it, see kinds.UpdateActiveMarker.
const ActivePage = "@active"

// RequestPrefix is the name prefix of the pages of a key's dedup table.
const RequestPrefix = "@req"

// FirstRequestPage is the name of the first page of a key's dedup table. Most keys have no other
// dedup page.
const FirstRequestPage = RequestPrefix + "/000000000000"

// IsActive reports whether pages contains ActivePage, that is, whether the actor has background
// work.
func IsActive(pages Pages) bool {
	_, active := pages.Get(ActivePage)
	return active
}

// IsDedupPage reports whether the named page belongs to a key's dedup table. Such pages have their
// own size limit, and they remain when the state is deleted.
func IsDedupPage(page string) bool { return strings.HasPrefix(page, RequestPrefix) }

// Request is a message for an actor. It travels unchanged from the caller to the handler. The
// types that embed it (Call, Ask, Execute) add the fields that are specific to one hop, such as
// the deadline.
type Request struct {
	Key       Key
	Method    string
	Body      []byte // must not be modified
	RequestID string // generated for one call and its automatic retries; "" for none
	// AckedSeq is the acknowledged sequence number: the caller has finished all requests of the same
	// client session with lower numbers. See dedup.Session. It is 0 if RequestID has no
	// sequence number.
	AckedSeq uint64
	// IsRepeat reports that an earlier attempt of this call has had no definite answer. That attempt
	// may still arrive, so the outcome of this one counts only if the key records it.
	IsRepeat    bool
	Path        []Key         // call chain: the keys whose handlers wait for the answer, outermost first
	TTL         time.Duration // for a write of a kv value: the time after which it expires; 0 for never
	ReadLocal   bool          // a read may be answered from the owner's state without asking its replicas
	IsExternal  bool          // it comes from neither the program nor an operator, so it runs no private method
	IsFromActor bool          // a handler or background work has sent it, so overload does not shed it
	Metadata    string        // see package calls; at most MaxMetadataBytes bytes

	// IdempotencyKey is chosen by the caller, or is "". It takes the place of RequestID. The other two
	// fields matter only with it; see dedup.Outcome.
	IdempotencyKey string
	MessageType    uint64 // hash of the declaration of Body's type, which only version 0.1.0 compares; 0: unknown
	// IsRepeatOnly reports that the sender's program could not decode the message. The call can get the
	// outcome of one that another version has sent, but cannot run. An empty Body repeats nothing.
	IsRepeatOnly bool
}

// IsDeduplicated reports whether the owner recognizes a second attempt of the request.
func (r *Request) IsDeduplicated() bool { return r.RequestID != "" || r.IdempotencyKey != "" }

// Size returns the number of bytes that the message counts against the member's limit on queued
// bytes.
func (r *Request) Size() int { return len(r.Body) + len(r.Metadata) }

// Code is the outcome of a call or of a request to a replica.
type Code uint8

const (
	CodeOK             Code = iota
	CodeUnavailable         // not run: no quorum, or the key was not ready in time; Text names the missing members
	CodeUnknownOutcome      // the call may or may not have taken effect
	CodeOverloaded          // not run: a limit was reached
	CodeRejected            // the call is wrong; Text tells how to fix it
	CodeRedirect            // not run here; Owner is the member to ask, if known
	CodeApp                 // the handler returned an error (AppCode, Text)
	CodeStale               // replica: the key's quorums changed after the sender's placement version
	CodeRefused             // replica: a higher epoch is promised
	CodeNeedFull            // replica: it lacks the state that the delta applies to
	CodeReceiving           // replica: the key is not filled on this member yet
	CodeMoved               // replica: it is not in the key's current replica sets
	CodeClosing             // not run: the member is stopping
	CodeBelowFloor          // replica: it may have promised a higher epoch, and collected the key or crashed since
	CodeStored              // replica: it has stored the commit, but does not count, because the key is not filled yet
	CodeHandedOver          // like CodeMoved, and it has no copy or activation of any key that has moved
	CodeSkewed              // replica: its cluster time is far from Message.Wall
	CodeAgreed              // replica: it shares Message.Wall; another answer follows after its sync
)

func (c Code) String() string {
	return [...]string{"ok", "unavailable", "unknown-outcome", "overloaded", "rejected", "redirect", "app", "stale",
		"refused", "need-full", "receiving", "moved", "closing", "below-floor", "stored", "handed-over", "clock-skew", "agreed"}[c]
}

// Result is the answer to a call.
type Result struct {
	Code           Code
	AppCode        uint16
	Text           string
	Body           []byte
	Stamp          Stamp  // stamp of the state that the answer reflects; for a write, the write's own stamp
	Owner          string // with CodeRedirect
	Version        uint64 // version of the placement that the answer is based on
	HasSideEffects bool   // this or an earlier attempt may have left side effects; see Executed.HasSideEffects
}

// A key that waits for a time needs no activation and no memory. The runner keeps the earliest such
// time in DuePage, and the store indexes it. The sweep activates the key when that time has come. An
// activation that exists already gets a timer.

// DuePage is the name of the page that holds a key's next wake-up time, at which it is sent
// DueMethod. The time is Unix time in nanoseconds, as 8 bytes in big-endian order. A ninth byte
// means that the key has nothing to do but to expire.
const DuePage = "@due"

// DueTime returns the time at which a key must be woken, in Unix nanoseconds, or 0 if there is
// none. onlyExpires reports that the key has nothing to do then but to expire.
func DueTime(pages Pages) (at uint64, onlyExpires bool) {
	if data, _ := pages.Data(DuePage); len(data) >= 8 {
		return binary.BigEndian.Uint64(data), len(data) > 8
	}
	return 0, false
}

// ExpiryPage is the name of the page that begins with the time at which a key is deleted, in the
// format of DuePage.
const ExpiryPage = "@expiry"

// ExpiryTime returns the time at which a key expires, in Unix nanoseconds, or 0 for never.
func ExpiryTime(pages Pages) uint64 {
	if data, _ := pages.Data(ExpiryPage); len(data) >= 8 {
		return binary.BigEndian.Uint64(data)
	}
	return 0
}

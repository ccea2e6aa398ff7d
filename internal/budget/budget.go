package budget

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// Budget has the accounts of one member. In the zero value, none has a limit.
type Budget struct {
	KeyCache   Account // copies and their activations
	BlockCache Account // the cache and the memtables of Pebble

	Replication Account // pages from other members that wait for a core
	Transfers   Account // the same for the handoff, and for comparisons between replicas
	Parked      Account // requests that wait for a newer placement
	ColdWrites  Account // pages from other members that wait until their copy has been read
	Loads       Account // copies that were read from the store, and wait for a core
	Writes      Account // pages on their way to the disk, and in the messages that wait for them
	Inbox       Account // calls and answers that wait for a core
	Mailboxes   Account // messages that wait for their keys
	LargeStates Account // further copies of large states, while they are loaded, run and committed
	Outcomes    Account // outcomes that were read from their records, and wait for their calls
	Messages    Account // large decoded messages from outside the program, while their handlers run
	Changes     Account // recent commits, for the watchers of prefixes
	Polls       Account // states and recent entries, for the followers of keys
	Listings    Account // the pages of keys that are being gathered
	Backups     Account // the part of a scheduled backup that is being uploaded

	ClientRequests Account  // from their first byte until they have run
	ClientAnswers  Account  // until they are sent
	HTTPRequests   Bodies   // the bodies of requests to the API
	HTTPWatchers   Account  // the keys that the watchers of prefixes remember
	HTTPHeaders    Arrivals // long headers that have not arrived completely
	HTTPAnswers    Answers  // responses that wait for their readers
	// ApplicationRequests counts the bodies of requests to an application's routes. It is apart from
	// HTTPRequests, which callers without a token must not be able to fill.
	ApplicationRequests Arrivals
}

// Bodies is the account for the bodies of the API. It also has the settings that limit a body with a message.
type Bodies struct {
	Arrivals
	MaxMessage atomic.Int64 // limits.max_message, or 0 for its default
	Memory     atomic.Int64 // the limit that all accounts share, or 0 for none
}

// Answers is an account that knows its large holders, so that a new answer can take the memory of
// those whose readers have stalled.
type Answers struct {
	Account
	Mu    sync.Mutex
	Large map[Answer]bool // those that hold memory; guarded by Mu, and nil until there is one
}

// Answer is a holder of Answers.
type Answer interface {
	// ReleaseIfStalled gives the answer's memory back if it makes no progress. The caller holds Mu.
	ReleaseIfStalled()
}

// Process is the budget of HTTP routes that belong to no member, such as those of a client. Its
// limits follow the memory limit of the process, and no member's accounts depend on it.
var Process Budget

// The limits of two accounts if the memory has none.
const (
	MaxHTTPAnswers         = 192 << 20
	MaxApplicationRequests = 32 << 20
)

func init() {
	Process.HTTPAnswers.SetLimit(MaxHTTPAnswers)
	Process.ApplicationRequests.SetLimit(MaxApplicationRequests)
}

// Account counts the bytes of one use against a limit. It is safe for concurrent use.
type Account struct {
	used     atomic.Int64
	refusals atomic.Uint64
	terms    atomic.Pointer[terms] // nil: no limit

	once    sync.Once
	permits chan struct{} // for Acquire
}

// terms is what an Account may use.
type terms struct {
	share    int // belongs to this account alone
	maxBytes int // with what it borrows
	pool     *pool
}

// pool is the memory that some accounts may borrow beyond their shares.
type pool struct {
	bytes    int
	accounts []*Account
}

// unlimited is the limit of an account without one. Sums of it do not overflow.
const unlimited = math.MaxInt / 4

// SetLimit sets the limit in bytes; 0 means none. It takes back nothing that is reserved.
func (a *Account) SetLimit(bytes int) { a.terms.Store(&terms{share: cmp.Or(bytes, unlimited)}) }

// Lend lets some accounts together exceed their limits by the given bytes, until their limits are set again.
// The keys of maxBytes are these accounts. Each value caps an account's share plus what it borrows.
func Lend(bytes int, maxBytes map[*Account]int) {
	p := &pool{bytes, slices.Collect(maps.Keys(maxBytes))}
	for a, maximum := range maxBytes {
		a.terms.Store(&terms{share: a.Share(), maxBytes: maximum, pool: p})
	}
}

// Share returns the bytes that the account can always use.
func (a *Account) Share() int {
	if t := a.terms.Load(); t != nil {
		return t.share
	}
	return unlimited
}

// Limit returns the bytes that the account can use now: its share, and what it can borrow.
func (a *Account) Limit() int {
	t := a.terms.Load()
	if t == nil || t.pool == nil {
		return a.Share()
	}
	free := t.pool.bytes
	for _, other := range t.pool.accounts {
		if other != a {
			free -= max(other.Used()-other.Share(), 0)
		}
	}
	return min(t.share+max(free, 0), t.maxBytes)
}

// Used returns the bytes that are reserved or charged.
func (a *Account) Used() int { return int(a.used.Load()) }

// Refusals returns how many reservations have failed.
func (a *Account) Refusals() uint64 { return a.refusals.Load() }

// Reserve adds n bytes for a caller that has held bytes of the account already. It fails and reports false
// if Used() + held >= Limit(). So one caller gets about half of the account, and the next half of the rest.
func (a *Account) Reserve(n, held int) bool {
	limit := a.Share()
	if a.Used()+held >= limit/2 { // below that, a look at the other accounts would only cost time
		limit = a.Limit()
	}
	return a.ReserveWithin(n, limit-held-1+n) // n does not count, so that even the largest message fits
}

// ReserveWithin adds n bytes, and reports false instead if more than maxBytes would be used then.
func (a *Account) ReserveWithin(n, maxBytes int) bool {
	for {
		used := a.used.Load()
		if int(used)+n > maxBytes {
			a.refusals.Add(1)
			return false
		}
		if a.used.CompareAndSwap(used, used+int64(n)) {
			return true
		}
	}
}

// Charge adds n bytes, whatever the limit. n may be negative.
func (a *Account) Charge(n int) { a.used.Add(int64(n)) }

// Release gives back n bytes.
func (a *Account) Release(n int) { a.Charge(-n) }

// Acquire waits until n bytes are free, and returns the function that gives them back. Callers get them in
// the order of their arrival. If ctx ends first, ok is false and release does nothing.
//
// It is for an account that is used in no other way, and always with the same n. The first call fixes the limit.
func (a *Account) Acquire(ctx context.Context, n int) (release func(), ok bool) {
	a.once.Do(func() { a.permits = make(chan struct{}, max(a.Limit()/n, 1)) })
	select {
	case a.permits <- struct{}{}:
		a.Charge(n)
		return func() {
			a.Release(n)
			<-a.permits
		}, true
	case <-ctx.Done():
		a.refusals.Add(1)
		return func() {}, false
	}
}

// SmallBytes is what each Holder gets even from a full account. It costs no more than the holder's connection
// does, and lets small calls through, such as the renewal of a lock.
const SmallBytes = 16 << 10

// PageBytes is what a page takes besides its name and data, while a restore or an import writes it.
const PageBytes = 350

// Holder is what one connection or request holds of an Account. It is not safe for concurrent use.
type Holder struct {
	Account *Account
	held    int
}

// Held returns the bytes that h has reserved.
func (h *Holder) Held() int { return h.held }

// Reserve is like Account.Reserve, but always succeeds up to SmallBytes.
func (h *Holder) Reserve(n int) bool {
	if h.held+n <= SmallBytes {
		h.Account.Charge(n)
	} else if !h.Account.Reserve(n, h.held) {
		return false
	}
	h.held += n
	return true
}

// Release gives back n bytes.
func (h *Holder) Release(n int) {
	h.held -= n
	h.Account.Release(n)
}

// Close gives back all bytes. Later calls no longer affect the account.
func (h *Holder) Close() {
	h.Account.Release(h.held)
	h.Account = &discard
}

// discard is the account of closed Holders, for answers that arrive after their connection has ended.
var discard Account

package chainmail

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/descriptors"
	"chainmail/internal/watchdog"
)

const (
	// A busy member needs memory outside the accounts: for the runtime, rings and sums, the buffers of
	// compactions, and as headroom for the garbage collector. That is three eighths of the limit, within
	// these bounds.
	minBaseMemory = 32 << 20
	maxBaseMemory = 96 << 20
	// minMemory is the smallest Limits.Memory. An idle member needs about a quarter of it.
	minMemory = 64 << 20
	// assumedMemory takes the place of the spare memory if there is no limit.
	assumedMemory = 1 << 30
	// A member queues one message for each memoryPerMessage spare bytes, but at least minQueued. Without its
	// body, a message takes a sixteenth of that.
	memoryPerMessage = 16 << 10
	minQueued        = 16 << 10
	// A member accepts one client connection for each memoryPerClient bytes.
	memoryPerClient = 1 << 20
)

// share is the part of the spare memory that one account gets.
type share struct {
	name    string // in metrics
	account *budget.Account
	percent int
	// maxBytes caps the account, and is its limit if the memory has none. 0 means that only percent applies.
	maxBytes int
}

// poolPercent of the spare memory is lent to the accounts that serve bursts. The pool and the shares add up to
// less than 100%, because the buffers of connections are in no account. The number of connections bounds them.
const poolPercent = 9

// shares is the memory budget of a member with the limits l. The accounts in borrowing also use the pool.
func shares(b *budget.Budget, l Limits) (fixed, borrowing []share) {
	fixed = []share{
		{"key_cache", &b.KeyCache, 20, 0},
		{"block_cache", &b.BlockCache, 25, 0},
		{"mailboxes", &b.Mailboxes, 6, l.QueuedBytes},
		{"large_states", &b.LargeStates, 4, 0},
		{"listings", &b.Listings, 3, l.QueuedBytes},
		{"changes", &b.Changes, 2, 32 << 20},
		{"polls", &b.Polls, 1, 64 << 20},
		{"loads", &b.Loads, 2, 64 << 20},
		{"backups", &b.Backups, 5, 1 << 30},
		// Strangers can fill these two.
		{"http_headers", &b.HTTPHeaders.Account, 1, 64 << 20},
		{"application_requests", &b.ApplicationRequests.Account, 1, budget.MaxApplicationRequests},
	}
	borrowing = []share{
		{"replication", &b.Replication, 2, 256 << 20},
		{"transfers", &b.Transfers, 2, 256 << 20},
		{"parked", &b.Parked, 1, 256 << 20},
		{"cold_writes", &b.ColdWrites, 1, 256 << 20},
		{"writes", &b.Writes, 2, 64 << 20},
		{"inbox", &b.Inbox, 1, 256 << 20},
		{"outcomes", &b.Outcomes, 1, l.QueuedBytes/4 + 1},
		{"messages", &b.Messages, 1, 256 << 20},
		{"client_requests", &b.ClientRequests, 1, 2 * l.ClientBytes}, // one connection gets half of an account
		{"client_answers", &b.ClientAnswers, 1, 2 * l.ClientBytes},
		{"http_requests", &b.HTTPRequests.Account, 1, l.QueuedBytes},
		{"http_answers", &b.HTTPAnswers.Account, 1, budget.MaxHTTPAnswers},
		{"http_watchers", &b.HTTPWatchers, 1, l.QueuedBytes},
	}
	return fixed, borrowing
}

// spareMemory returns the bytes that the accounts share, under a limit in bytes or 0 for none.
func spareMemory(limit int64) int {
	if limit <= 0 {
		return assumedMemory
	}
	return int(limit - min(max(limit/8*3, minBaseMemory), maxBaseMemory, limit/2))
}

// setBudget gives the accounts of b their limits. memory is the limit of the process in bytes, or 0 for none.
// It returns the size of the pool.
func setBudget(b *budget.Budget, l Limits, memory int64) (poolBytes int) {
	b.HTTPRequests.MaxMessage.Store(int64(l.State))
	b.HTTPRequests.Memory.Store(memory)
	spare := spareMemory(memory)
	fixed, borrowing := shares(b, l)
	for _, s := range slices.Concat(fixed, borrowing) {
		bytes := spare / 100 * s.percent
		if s.account == &b.Mailboxes { // unlike the others, it refuses a message above its limit
			bytes = max(bytes, protocol.MaxMessageBytes)
		}
		if s.maxBytes > 0 && (memory == 0 || bytes > s.maxBytes) {
			bytes = s.maxBytes
		}
		if s.account != &b.BlockCache || b.BlockCache.Used() == 0 { // Pebble cannot resize it
			s.account.SetLimit(bytes)
		}
	}
	maxBytes := map[*budget.Account]int{}
	for _, s := range borrowing {
		maxBytes[s.account] = s.maxBytes
	}
	poolBytes = spare / 100 * poolPercent
	budget.Lend(poolBytes, maxBytes)
	return poolBytes
}

// adoptLimits completes l, lowers it to what the memory and the limit on open files allow, and makes it
// the member's limits. It returns the result, which the caller must pass to the open components.
func (n *parts) adoptLimits(l Limits) Limits {
	l = l.complete()
	// machine.Memory replaces the memory of the process in tests, so the Go runtime's limit stays as it
	// is. A closed member has given that limit back, and must not set it again.
	if n.machine.Memory == nil && n.ctx.Err() == nil {
		// A limit from GOMEMLIMIT or the program takes precedence over that of the cgroup.
		if l.Memory == 0 && watchdog.ProgramLimit() == 0 {
			l.Memory = watchdog.CgroupLimit()
		}
		n.limitProcess(l.Memory)
	}
	if share := descriptors.Current().Clients; share < l.ClientConnections {
		n.log.Warn("few file descriptors, so this member accepts fewer clients; "+descriptors.Remedy,
			"limit", descriptors.Limit(), "client_connections", share)
		l.ClientConnections = share
	}
	b := &n.budget
	poolBytes := setBudget(b, l, n.memoryLimit(l))
	if n.memoryLimit(l) > 0 {
		l.QueuedBytes = b.Mailboxes.Limit()
		l.Queued = min(l.Queued, max(spareMemory(n.memoryLimit(l))/memoryPerMessage, minQueued))
		l.ClientBytes = min(l.ClientBytes, (b.ClientAnswers.Share()+poolBytes)/2)
		l.ClientConnections = min(l.ClientConnections, int(max(n.memoryLimit(l), minMemory)/memoryPerClient))
		n.log.Info("memory is limited", "limit", n.memoryLimit(l), "queued_messages", l.Queued,
			"queued_bytes", l.QueuedBytes, "client_bytes", l.ClientBytes, "client_connections", l.ClientConnections)
	}
	n.limits.Store(&l)
	n.caller.SetLimits(l.core().WithDefaults())
	return l
}

// processLimitMu keeps the limit of the process and budget.Process in step.
var processLimitMu sync.Mutex

// limitProcess sets the limit in bytes that this member asks of the process, or 0 for none.
func (n *parts) limitProcess(bytes int64) {
	processLimitMu.Lock()
	defer processLimitMu.Unlock()
	setBudget(&budget.Process, DefaultLimits(), n.caller.Memory.Process.Set(bytes))
}

// accounts returns the accounts of the member's budget by their names.
func (n *parts) accounts() map[string]*budget.Account {
	all := map[string]*budget.Account{}
	fixed, borrowing := shares(&n.budget, Limits{})
	for _, s := range slices.Concat(fixed, borrowing) {
		all[s.name] = s.account
	}
	return all
}

// checkNewMemory returns an error if a running member cannot keep to a limit.
func (n *parts) checkNewMemory(bytes int64) error {
	if lowest := 2 * int64(n.budget.BlockCache.Used()); bytes > 0 && bytes < lowest {
		return fmt.Errorf("member %s cannot shrink its block cache; restart it to lower limits.memory below %dMiB",
			n.id, lowest>>20)
	}
	return nil
}

// memoryLimit returns the bytes that the member may use with the limits l, or 0 for no limit.
func (n *parts) memoryLimit(l Limits) int64 {
	if n.machine.Memory != nil {
		_, limit := n.machine.Memory.Usage()
		return int64(limit)
	}
	return cmp.Or(l.Memory, watchdog.ProgramLimit())
}

// coreLimits returns the limits of the engine's cores, including the size of their key cache.
func (n *parts) coreLimits(l Limits) protocol.Limits {
	core := l.core()
	core.CacheBytes = n.budget.KeyCache.Limit()
	core.LargeBytes = n.budget.LargeStates.Limit()
	return core
}

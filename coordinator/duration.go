package coordinator

import (
	"cmp"
	"math"
	"net"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/view"
)

// The costs of a transfer on 2 cores with a local SSD. The named rows of docs/internals/benchmarks.md show
// how well each fits.
const (
	// A member that joins needs receiveTimePerKey for each copy, plus the time to store its bytes
	// (move/replace/time).
	receiveTimePerKey     = 4 * time.Microsecond
	receiveBytesPerSecond = 250e6
	// sendFactor is the time to send a copy, relative to the time to receive it.
	sendFactor = 0.3
	// rewriteFactor is how much longer a member takes that is on the ring already. It writes
	// between its own copies, so compactions rewrite both (change/large/shrink/time).
	rewriteFactor = 1.5
	// workersPerMember is the number of workers to whose time CPUPercent applies on 2 cores. The only worker
	// there counts twice. More cores only make a change faster.
	workersPerMember = 2
)

// estimateDurations returns how long the moves of a plan take without calls, and with them. Members
// work in parallel, but those on one host share its processors and its disk.
func estimateDurations(plan *admin.ChangePlan, p *membership.Placement) (idle, busy time.Duration) {
	byHost := map[string]time.Duration{}
	var busiestHost time.Duration
	for id, work := range workByMember(plan) {
		m, _ := p.Member(id)
		host, _, _ := net.SplitHostPort(m.Address)
		host = cmp.Or(host, id)
		byHost[host] += work
		busiestHost = max(busiestHost, byHost[host])
	}
	percent := float64(cmp.Or(p.Limits.CPUPercent, view.DefaultCPUPercent))
	throttled := scale(busiestHost, max(1, 100/percent/workersPerMember))
	steps := plan.DurationAt(math.MaxInt64)
	atRateLimit := plan.DurationAt(p.Limits.Rate)
	return max(steps+busiestHost, atRateLimit), max(steps+throttled, atRateLimit)
}

// workByMember returns the time that each member needs to send and receive its copies.
func workByMember(plan *admin.ChangePlan) map[string]time.Duration {
	out := map[string]time.Duration{}
	for _, s := range plan.Steps {
		for _, m := range s.Moves {
			work := time.Duration(m.Keys)*receiveTimePerKey + scale(time.Second, float64(m.Bytes)/receiveBytesPerSecond)
			for _, id := range m.From {
				out[id] += scale(work, sendFactor/float64(len(m.From)))
			}
			if isOnRing := plan.BalanceBefore[m.To] > 0; isOnRing {
				work = scale(work, rewriteFactor)
			}
			out[m.To] += work
		}
	}
	return out
}

func scale(d time.Duration, factor float64) time.Duration { return time.Duration(float64(d) * factor) }

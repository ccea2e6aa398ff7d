package core

// Most of the processor time of an idle member goes into waking up for ticks. So an idle Core needs
// fewer, which saves a quarter of the row million/idle.
const (
	// IdleTickInterval is how long a Core may go without a Tick while IsIdle reports true.
	IdleTickInterval = 100 * ms
	// idleDelay is how long a Core must have had no work to be idle. It outlasts the pauses between retries.
	idleDelay = 2 * second
	// maxIdleCost is above the cost of a tick whose scans find nothing, and below that of a scan's budget.
	maxIdleCost = 6 * seekCost
)

// noteWork records when the Core has last had work. costBefore is its Cost before the Step.
func (c *Core) noteWork(in Input, costBefore int) {
	switch in.(type) {
	case *Tick, *Again:
		if len(c.env.out) == c.env.given && c.env.cost-costBefore <= maxIdleCost {
			return
		}
	}
	c.workedAt = c.env.now
}

// IsIdle reports whether the next Tick may wait for IdleTickInterval. Any Step may change that.
func (c *Core) IsIdle() bool {
	if c.env.now-c.workedAt <= idleDelay {
		return false
	}
	isReviewing := c.owner.order.cursor != nil || c.callers.order.cursor != nil
	return !isReviewing && !c.env.timers.firesBy(c.env.now+IdleTickInterval)
}

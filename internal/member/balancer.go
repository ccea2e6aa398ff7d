package member

import (
	"context"

	"chainmail/coordinator/membership"
	"chainmail/internal/balance"
	"chainmail/internal/syncx"
)

// runBalancer moves hot keys from busy members to other replicas while this member leads, until it stops.
func (e *env) runBalancer() {
	var balancer balance.Balancer
	for syncx.Sleep(e.ctx, balance.Interval) {
		p := e.Placement()
		if !e.Coordinator.IsLeader() || !p.MayBalance() {
			balancer = balance.Balancer{}
			continue
		}
		ctx, done := context.WithTimeout(e.ctx, attemptTimeout)
		if moves := balancer.Step(p, e.Reporter.Work(ctx, p)); moves != nil {
			if err := e.Coordinator.Steer(ctx, "move hot keys", membership.Steer{Balance: moves}); err != nil {
				e.Logger.Debug("the log has not taken the moves of hot keys", "member", e.ID, "error", err) // a later round plans again
			}
		}
		done()
	}
}

package api

import (
	"context"
	"net/http"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// These maps give, by error code, the command that an operator should run after a request in this
// file has failed. They override the default hints, which suggest commands for membership changes.
var (
	lossHints     = hints{"stale": "cluster operator declare-lost ID... --plan", "invalid": "cluster members --detailed"}
	recoveryHints = hints{"stale": "cluster operator recover --plan", "invalid": "cluster status"}
)

func (h *clusterHandlers) planLoss(ctx context.Context, _ *http.Request, q admin.LossRequest) (admin.LossPlan, error) {
	plan, err := h.node.Admin().PlanLoss(ctx, q)
	return plan, lossHints.apply(err)
}

// declareLost serves an operator's request to give up the copies on some members permanently. The
// request must carry the placement version from a plan, so that the operator has seen what will be
// lost.
func (h *clusterHandlers) declareLost(
	ctx context.Context, _ *http.Request, q admin.LossRequest,
) (membership.Loss, error) {
	if q.ExpectVersion == 0 || q.Why == "" {
		return membership.Loss{}, problem("bad-request",
			`declaring a loss requires "members", "why", and the "expect_version" of its plan`)
	}
	loss, err := h.node.Admin().DeclareLost(ctx, q)
	return loss, lossHints.apply(err)
}

func (h *clusterHandlers) planRecovery(ctx context.Context, _ *http.Request, _ NoBody) (admin.RecoveryPlan, error) {
	plan, err := h.node.Admin().PlanRecovery(ctx)
	return plan, recoveryHints.apply(err)
}

// recover re-forms the Raft cluster from the surviving members. The request must carry the ID of a
// plan, so that the operator has seen what may be lost.
func (h *clusterHandlers) recover(
	ctx context.Context, _ *http.Request, q admin.RecoveryRequest,
) (membership.Recovery, error) {
	if q.Plan == "" || q.Why == "" {
		return membership.Recovery{}, problem("bad-request",
			`rebuilding the Raft log requires "why" and the ID of its plan`)
	}
	recovery, err := h.node.Admin().Recover(ctx, q)
	return recovery, recoveryHints.apply(err)
}

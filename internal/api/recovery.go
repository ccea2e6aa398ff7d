package api

import (
	"context"
	"net/http"

	"chainmail/admin"
)

// These maps give, by error code, the command that an operator should run after a request in this
// file has failed. They override the default hints, which suggest commands for membership changes.
var (
	lossHints     = hints{"stale": "cluster operator declare-lost ID... --plan", "invalid": "cluster members --detailed"}
	recoveryHints = hints{"stale": "cluster operator recover --plan", "invalid": "cluster status"}
)

func (h *clusterHandlers) planLoss(w http.ResponseWriter, r *http.Request) error {
	var q admin.LossRequest
	if err := readBody(r, &q); err != nil {
		return err
	}
	return lossHints.apply(respond(w, r, func(ctx context.Context) (any, error) { return h.node.Admin().PlanLoss(ctx, q) }))
}

// declareLost serves an operator's request to give up the copies on some members permanently. The
// request must carry the placement version from a plan, so that the operator has seen what will be
// lost.
func (h *clusterHandlers) declareLost(w http.ResponseWriter, r *http.Request) error {
	var q admin.LossRequest
	if err := readBody(r, &q); err != nil {
		return err
	}
	if q.ExpectVersion == 0 || q.Why == "" {
		return problem("bad-request", "a loss needs members, why, and expect_version of its plan")
	}
	return lossHints.apply(respond(w, r, func(ctx context.Context) (any, error) { return h.node.Admin().DeclareLost(ctx, q) }))
}

func (h *clusterHandlers) planRecovery(w http.ResponseWriter, r *http.Request) error {
	return recoveryHints.apply(respond(w, r, h.node.Admin().PlanRecovery))
}

// recover re-forms the Raft cluster from the surviving members. The request must carry the ID of a
// plan, so that the operator has seen what may be lost.
func (h *clusterHandlers) recover(w http.ResponseWriter, r *http.Request) error {
	var q admin.RecoveryRequest
	if err := readBody(r, &q); err != nil {
		return err
	}
	if q.Plan == "" || q.Why == "" {
		return problem("bad-request", "to form the log again, the id of its plan and why are needed")
	}
	return recoveryHints.apply(respond(w, r, func(ctx context.Context) (any, error) { return h.node.Admin().Recover(ctx, q) }))
}

package api

import (
	"net/http"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// steer pauses, resumes or aborts a change: POST /v1/changes/{id}:pause and so on. The id "running"
// means the running change.
func (s *Server) steer(w http.ResponseWriter, r *http.Request) error {
	id, what, _ := strings.Cut(r.PathValue("id"), ":")
	ref := id
	if ref == "running" {
		ref = ""
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	c := s.coord
	var ch membership.Change
	switch what {
	case "pause":
		ch, err = c.Pause(ctx, ref)
	case "resume":
		ch, err = c.Resume(ctx, ref)
	case "abort":
		ch, err = c.Abort(ctx, ref)
	default:
		return problem("unknown-path", "unknown action; use POST %s:pause, :resume or :abort", full(r, "/v1/changes/"+id))
	}
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, ch)
}

func (s *Server) planLoss(w http.ResponseWriter, r *http.Request) error {
	var q admin.LossRequest
	if err := body(r, &q); err != nil {
		return err
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	p, err := s.node.Admin().PlanLoss(ctx, q)
	if err != nil {
		return ofLoss(err)
	}
	return reply(w, http.StatusOK, p)
}

// declareLost declares members lost. The request must carry the placement version from a plan, so
// that the operator has seen what will be lost.
func (s *Server) declareLost(w http.ResponseWriter, r *http.Request) error {
	var q admin.LossRequest
	if err := body(r, &q); err != nil {
		return err
	}
	if q.ExpectVersion == 0 || q.Why == "" {
		return problem("bad-request", "a loss needs members, why, and expect_version of its plan")
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	l, err := s.node.Admin().DeclareLost(ctx, q)
	if err != nil {
		return ofLoss(err)
	}
	return reply(w, http.StatusOK, l)
}

func (s *Server) planRecovery(w http.ResponseWriter, r *http.Request) error {
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	p, err := s.node.Admin().PlanRecovery(ctx)
	if err != nil {
		return ofRecovery(err)
	}
	return reply(w, http.StatusOK, p)
}

// recover re-forms the Raft cluster from the surviving members. The request must carry the ID of a
// plan, so that the operator has seen what may be lost.
func (s *Server) recover(w http.ResponseWriter, r *http.Request) error {
	var q admin.RecoveryRequest
	if err := body(r, &q); err != nil {
		return err
	}
	if q.Plan == "" || q.Why == "" {
		return problem("bad-request", "to form the log again, the id of its plan and why are needed")
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	x, err := s.node.Admin().Recover(ctx, q)
	if err != nil {
		return ofRecovery(err)
	}
	return reply(w, http.StatusOK, x)
}

// ofRecovery converts err to a problem whose hint suits a Raft recovery. The default hints are
// written for membership changes.
func ofRecovery(err error) error {
	p := problemOf(err)
	switch p.Code {
	case "stale":
		p.Hint = "cluster operator recover --plan"
	case "invalid":
		p.Hint = "cluster status"
	}
	return p
}

// ofLoss converts err to a problem whose hint suits declare-lost. The default hints are written
// for membership changes.
func ofLoss(err error) error {
	p := problemOf(err)
	switch p.Code {
	case "stale":
		p.Hint = "cluster operator declare-lost ID... --plan"
	case "invalid":
		p.Hint = "cluster members --detailed"
	}
	return p
}

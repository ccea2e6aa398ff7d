package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
)

// Status is an overview of the cluster, as the queried member sees it.
type Status struct {
	Member         string            `json:"member"`
	Program        string            `json:"program_version"`
	ClusterID      string            `json:"cluster_id"`
	Version        uint64            `json:"version"`
	Stage          string            `json:"stage"`
	NotJoined      string            `json:"not_joined,omitempty"` // why the cluster refuses to admit this member
	Leader         string            `json:"leader"`               // "" if none can be reached
	Ready          bool              `json:"ready"`
	Checks         []admin.Check     `json:"checks"`
	Members        int               `json:"members"`
	Up             int               `json:"up"`
	Refilling      []string          `json:"refilling,omitempty"`
	Down           []string          `json:"down,omitempty"`          // members that are down and are on the ring or joining it
	Keepers        []string          `json:"down_keepers,omitempty"`  // removed members that are down and hold the only copies of some keys
	Standbys       []string          `json:"down_standbys,omitempty"` // standbys that are down; they hold no keys, so nothing waits for them
	Ring           []string          `json:"ring"`                    // members of the base ring
	Replicas       int               `json:"replicas"`
	MissingMembers int               `json:"missing_members,omitempty"` // how many more members the ring needs for the largest replica count in use
	Limits         membership.Limits `json:"limits"`
	// Cluster is the current cluster version, and Newest is the newest one that its members
	// support.
	Cluster int                `json:"cluster_version"`
	Newest  int                `json:"newest_cluster_version"`
	Running *membership.Change `json:"running,omitempty"`
	Waiting []string           `json:"waiting,omitempty"`
	// Conflicts lists the members of other clusters that the queried member has encountered in the
	// last minute.
	Conflicts []admin.Conflict `json:"conflicts,omitempty"`
}

// Split reports a split brain. It returns the first conflict with a peer that has the same cluster
// ID but follows a different Raft log, or nil.
func (s Status) Split() error {
	if i := slices.IndexFunc(s.Conflicts, admin.Conflict.IsSplit); i >= 0 {
		return s.Conflicts[i]
	}
	return nil
}

func (s *Server) status(w http.ResponseWriter, r *http.Request) error {
	if r.URL.Query().Get("current") == "true" {
		if err := s.catchUp(r); err != nil {
			return err
		}
	}
	return reply(w, http.StatusOK, s.statusNow(r.Context()))
}

func (s *Server) statusNow(ctx context.Context) Status {
	p := s.coord.Placement()
	raft := s.coord.Status()
	out := Status{Member: s.node.ID(), Program: s.opt.Version, ClusterID: raft.ClusterID, Version: p.Version, Stage: p.Stage.String(),
		Leader: raft.LeaderID, Checks: s.node.Admin().Ready(ctx), Ready: true, Members: len(p.Members),
		Replicas: p.Replicas[""], MissingMembers: p.MissingMembers(), Limits: p.Limits, Ring: []string{}, Conflicts: s.node.Admin().Conflicts()}
	u := p.Upgrade()
	out.Cluster, out.Newest = u.Version, u.Newest
	if p.Running != nil {
		out.Running = &p.Changes()[0]
	}
	for _, c := range out.Checks {
		out.Ready = out.Ready && c.OK
		if c.Name == "leader" && !c.OK {
			out.Leader = ""
		}
	}
	if err := s.coord.NotJoined(); err != nil {
		out.NotJoined = err.Error()
	}
	for _, m := range p.Members {
		switch {
		case !m.Down:
			out.Up++
		case p.Places(m.ID):
			out.Down = append(out.Down, m.ID)
		case p.Keeps(m.ID):
			out.Keepers = append(out.Keepers, m.ID)
		default:
			out.Standbys = append(out.Standbys, m.ID)
		}
		if m.Refilling {
			out.Refilling = append(out.Refilling, m.ID)
		}
	}
	for _, m := range p.Base {
		out.Ring = append(out.Ring, m.ID)
	}
	if all := p.Changes(); len(all) > 0 {
		last, _ := s.node.Coordinator().Progress(ctx, all[0].ID) // cannot fail, because this member knows the change
		for _, x := range last.Waiting {
			out.Waiting = append(out.Waiting, x.String())
		}
	}
	return out
}

// catchUp waits until this member has the leader's current placement. A member that has just
// started may have a stale one that shows every member as up.
func (s *Server) catchUp(r *http.Request) error {
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	p, err := s.coord.LeaderPlacement(ctx)
	if err != nil {
		return err
	}
	if p.Revision > 0 && s.coord.Placement().Revision < p.Revision {
		if err := s.await(r.WithContext(ctx), p.Revision-1, MaxWait); err != nil {
			return err
		}
	}
	if have := s.coord.Placement().Revision; have < p.Revision {
		return problem("not-ready", "member %s has received only revision %d of %d of the log", s.node.ID(), have, p.Revision)
	}
	return nil
}

func (s *Server) livez(w http.ResponseWriter, r *http.Request) error {
	if err := s.node.Err(); err != nil {
		return problem("internal", "member %s has failed: %v", s.node.ID(), err)
	}
	_, err := fmt.Fprintln(w, "ok")
	return err
}

func (s *Server) readyz(w http.ResponseWriter, r *http.Request) error {
	checks := s.node.Admin().Ready(r.Context())
	status := http.StatusOK
	text := ""
	for _, c := range checks {
		mark := "ok"
		if !c.OK {
			mark, status = c.Why, http.StatusServiceUnavailable
		}
		text += fmt.Sprintf("%-10s %s\n", c.Name, mark)
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	if r.URL.Query().Has("verbose") || status != http.StatusOK {
		_, err := fmt.Fprint(w, text)
		return err
	}
	_, err := fmt.Fprintln(w, "ok")
	return err
}

func (s *Server) metrics(w http.ResponseWriter, r *http.Request) error {
	if s.opt.Metrics == nil {
		return problem("unknown-path", "telemetry.prometheus is off on member %s", s.node.ID())
	}
	s.opt.Metrics.ServeHTTP(w, r)
	return nil
}

func (s *Server) members(w http.ResponseWriter, r *http.Request) error {
	return reply(w, http.StatusOK, s.node.Admin().Members(r.Context()))
}

func (s *Server) placement(w http.ResponseWriter, r *http.Request) error {
	if err := s.block(w, r); err != nil {
		return err
	}
	return reply(w, http.StatusOK, s.coord.Placement())
}

func (s *Server) raft(w http.ResponseWriter, r *http.Request) error {
	return reply(w, http.StatusOK, s.coord.Status())
}

// BootstrapRequest asks the member to form the cluster.
type BootstrapRequest struct {
	Voters   map[string]string `json:"voters"` // id -> host:port of the cluster port
	IfNeeded bool              `json:"if_needed,omitempty"`
}

func (s *Server) bootstrap(w http.ResponseWriter, r *http.Request) error {
	var q BootstrapRequest
	if err := body(r, &q); err != nil {
		return err
	}
	if len(q.Voters) == 0 {
		return problem("bad-request", "a bootstrap needs voters: an object with the address of each id")
	}
	if _, ok := q.Voters[s.node.ID()]; !ok {
		return problem("bad-request", "member %s is not one of the voters; send the request to a voter", s.node.ID())
	}
	if err := s.coord.Bootstrap(q.Voters, q.IfNeeded); err != nil {
		return err
	}
	return reply(w, http.StatusOK, struct{}{})
}

// JoinRequest asks the member to join a cluster.
type JoinRequest struct {
	Addresses []string `json:"addresses"` // host:port of the cluster ports of existing members
}

func (s *Server) join(w http.ResponseWriter, r *http.Request) error {
	var q JoinRequest
	if err := body(r, &q); err != nil {
		return err
	}
	if len(q.Addresses) == 0 {
		return problem("bad-request", "a join needs addresses of the cluster's members")
	}
	if id := s.coord.Placement().ClusterID; id != "" {
		return problem("formed", "member %s already belongs to cluster %s; to let another member join, ask that one, with --http-addr", s.node.ID(), id)
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	if err := s.coord.Join(ctx, q.Addresses); err != nil {
		return err
	}
	return reply(w, http.StatusOK, struct{}{})
}

// Leaving is the response to an accepted leave request.
type Leaving struct {
	Member string `json:"member"`
}

func (s *Server) leave(w http.ResponseWriter, r *http.Request) error {
	if s.opt.Leave == nil {
		return problem("rejected", "member %s cannot leave through the API; its program has to call Node.Leave", s.node.ID())
	}
	p := s.coord.Placement()
	if !s.coord.Joined() {
		return fmt.Errorf("leave as member %s: %w; stop it instead", s.node.ID(), chainmail.ErrNoCluster)
	}
	if len(p.Target) == 1 && membership.In(p.Target, s.node.ID()) {
		return fmt.Errorf("leave as member %s: %w; stop it instead", s.node.ID(), chainmail.ErrLastMember)
	}
	drop := r.URL.Query().Get("drop_pinned") == "true"
	for _, x := range p.Pins {
		if x.Member == s.node.ID() && !drop {
			return problem("pinned", "member %s holds %s of type %s, which no other member has", x.Member, plural.Of(x.Keys, "pinned key", "pinned keys"), x.Type)
		}
	}
	s.opt.Leave(drop)
	return reply(w, http.StatusAccepted, Leaving{s.node.ID()})
}

func (s *Server) limits(w http.ResponseWriter, r *http.Request) error {
	l := s.coord.Placement().Limits
	if err := body(r, &l); err != nil {
		return err
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	if err := s.coord.SetLimits(ctx, l); err != nil {
		return err
	}
	return reply(w, http.StatusOK, l)
}

func (s *Server) upgrade(w http.ResponseWriter, r *http.Request) error {
	return s.upgraded(w, r, s.coord.Upgrade)
}

func (s *Server) finalizeUpgrade(w http.ResponseWriter, r *http.Request) error {
	if typ := r.URL.Query().Get("type"); typ != "" {
		return s.upgraded(w, r, func(ctx context.Context) (membership.UpgradeStatus, error) {
			return s.coord.FinalizeSchema(ctx, typ)
		})
	}
	return s.upgraded(w, r, s.coord.FinalizeUpgrade)
}

func (s *Server) upgraded(w http.ResponseWriter, r *http.Request, f func(context.Context) (membership.UpgradeStatus, error)) error {
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	u, err := f(ctx)
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, u)
}

func (s *Server) locate(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	if q.Get("type") == "" || q.Get("key") == "" {
		return problem("bad-request", "locate needs type and key")
	}
	l, err := s.node.Admin().Locate(q.Get("type"), q.Get("key"))
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, l)
}

// ChangeList lists the running change first, then the ended ones, newest first.
type ChangeList struct {
	Changes []membership.Change `json:"changes"`
}

func (s *Server) changes(w http.ResponseWriter, r *http.Request) error {
	if err := s.block(w, r); err != nil {
		return err
	}
	return reply(w, http.StatusOK, ChangeList{append([]membership.Change{}, s.coord.Placement().Changes()...)})
}

func (s *Server) plan(w http.ResponseWriter, r *http.Request) error {
	var q admin.ChangeRequest
	if err := body(r, &q); err != nil {
		return err
	}
	p, err := s.node.Coordinator().Plan(r.Context(), q)
	if err != nil && problemOf(err).Code == "unknown-member" && s.catchUp(r) == nil {
		p, err = s.node.Coordinator().Plan(r.Context(), q) // the member may have joined a moment ago
	}
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, p)
}

func (s *Server) submit(w http.ResponseWriter, r *http.Request) error {
	var q admin.ChangeRequest
	if err := body(r, &q); err != nil {
		return err
	}
	if k := r.Header.Get("Idempotency-Key"); k != "" {
		q.Key = k
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	ch, err := s.node.Coordinator().Submit(ctx, q)
	if err != nil {
		return err
	}
	w.Header().Set("Location", full(r, "/v1/changes/"+ch.ID))
	return reply(w, http.StatusAccepted, ch)
}

func (s *Server) progress(w http.ResponseWriter, r *http.Request) error {
	if err := s.block(w, r); err != nil {
		return err
	}
	id := r.PathValue("id")
	if id == "running" {
		id = ""
	}
	ctx, done, err := due(r)
	if err != nil {
		return err
	}
	defer done()
	p, err := s.node.Coordinator().Progress(ctx, id)
	if err != nil {
		return err
	}
	return reply(w, http.StatusOK, p)
}

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/founding"
	"chainmail/internal/member"
	"chainmail/internal/status"
)

// clusterHandlers serves the routes that inspect or change the cluster.
type clusterHandlers struct {
	node      *chainmail.Node
	coord     *coordinator.Coordinator // of node
	opt       Options
	types     *catalog
	auth      *authorizer
	long      *longRequests
	overviews overviews
}

// These are the body of GetStatus, and a part of it.
type (
	Status        = status.Status
	StatusProblem = admin.StatusProblem
)

// NoClusterHint is the hint of an error from a member that belongs to no cluster.
const NoClusterHint = status.NoClusterHint

func (h *clusterHandlers) status(ctx context.Context, r *http.Request, _ NoBody) (Status, error) {
	if err := h.catchUpIfAsked(ctx, r); err != nil {
		return Status{}, err
	}
	if boolParam(r, "local", false) {
		return member.Of(h.node).Reporter.Status(r.Context(), admin.Overview{}), nil
	}
	activity, err := h.node.Admin().Overview(r.Context())
	if err != nil {
		return Status{}, err
	}
	return member.Of(h.node).Reporter.Status(r.Context(), activity), nil
}

// catchUpIfAsked calls catchUp if r has currentParameter.
func (h *clusterHandlers) catchUpIfAsked(ctx context.Context, r *http.Request) error {
	if !boolParam(r, currentParameter.name, false) || !h.coord.Joined() { // without a cluster, there is no leader to wait for
		return nil
	}
	err := h.catchUp(ctx, r)
	if why := h.coord.NoLeaderReason(); why != "" && errors.Is(err, coordinator.ErrNoLeader) {
		return problem("no-leader", "%s", why)
	}
	return err
}

// catchUp waits until this member has the leader's current placement. A member that has just
// started may have a stale one that shows every member as up.
func (h *clusterHandlers) catchUp(ctx context.Context, r *http.Request) error {
	p, err := h.coord.LeaderPlacement(ctx)
	if err != nil {
		return err
	}
	if p.Revision > 0 && h.coord.Placement().Revision < p.Revision {
		if err := h.long.await(r.WithContext(ctx), p.Revision-1, MaxWait); err != nil {
			return err
		}
	}
	if have := h.coord.Placement().Revision; have < p.Revision {
		return problem("not-ready", "member %s has received only revision %d of %d of the log", h.node.ID(), have, p.Revision)
	}
	return nil
}

func (h *clusterHandlers) livez(w http.ResponseWriter, r *http.Request) error {
	if err := h.node.Err(); err != nil {
		return problem("internal", "member %s has failed: %v", h.node.ID(), err)
	}
	fmt.Fprintln(w, "ok")
	return nil
}

func (h *clusterHandlers) readyz(w http.ResponseWriter, r *http.Request) error {
	checks := h.node.Admin().Ready(r.Context())
	status := http.StatusOK
	text := ""
	for _, c := range checks {
		mark := "ok"
		if !c.OK {
			mark = c.Why
			status = http.StatusServiceUnavailable
		}
		if !c.OK && h.isFounding() { // anybody may ask, and the reason may name the snapshot and its keys
			mark = "the cluster is being founded from a snapshot; see: cluster status"
		}
		text += fmt.Sprintf("%-10s %s\n", c.Name, mark)
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	if status == http.StatusOK && !r.URL.Query().Has("verbose") {
		text = "ok\n"
	}
	fmt.Fprint(w, text)
	return nil
}

func (h *clusterHandlers) isFounding() bool {
	p := h.coord.Placement()
	return p.IsFounding()
}

func (h *clusterHandlers) metrics(w http.ResponseWriter, r *http.Request) error {
	if h.opt.Metrics == nil {
		return problem("unknown-path", "telemetry.prometheus is off on member %s", h.node.ID())
	}
	promhttp.HandlerFor(h.opt.Metrics, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	return nil
}

func (h *clusterHandlers) members(_ context.Context, r *http.Request, _ NoBody) ([]admin.MemberStatus, error) {
	return h.node.Admin().Members(r.Context()), nil
}

func (h *clusterHandlers) usage(ctx context.Context, _ *http.Request, _ NoBody) (admin.Usage, error) {
	return h.node.Coordinator().Usage(ctx)
}

// StopVerdict tells whether members may stop now.
type StopVerdict struct {
	MayStop   bool     `json:"may_stop"`
	Members   []string `json:"members,omitempty"`   // the members that it is about, if they are known
	Obstacle  string   `json:"obstacle,omitempty"`  // why they must not stop
	Permanent bool     `json:"permanent,omitempty"` // waiting cannot help
}

func (h *clusterHandlers) mayStop(ctx context.Context, r *http.Request, _ NoBody) (StopVerdict, error) {
	query := r.URL.Query()
	ids := strings.FieldsFunc(query.Get("members"), func(c rune) bool { return c == ',' })
	ids, err := member.Of(h.node).Reporter.MayStopNow(ctx, ids, query.Get("zone"))
	if ctx.Err() != nil { // the members have had no time to answer, and would seem to be down
		return StopVerdict{}, problem("not-ready", "member %s has had no time to ask the others", h.node.ID())
	}
	if err != nil {
		return StopVerdict{Members: ids, Obstacle: err.Error(), Permanent: errors.Is(err, chainmail.ErrRefused)}, nil
	}
	return StopVerdict{MayStop: true, Members: ids}, nil
}

func (h *clusterHandlers) placement(ctx context.Context, r *http.Request, _ NoBody) (membership.Placement, error) {
	if err := h.catchUpIfAsked(ctx, r); err != nil {
		return membership.Placement{}, err
	}
	return *h.coord.Placement(), nil
}

func (h *clusterHandlers) raft(_ context.Context, _ *http.Request, _ NoBody) (coordinator.Status, error) {
	return h.coord.Status(), nil
}

// BootstrapRequest asks the member to form the cluster.
type BootstrapRequest struct {
	Voters   map[string]string `json:"voters"` // id -> host:port of the cluster port
	IfNeeded bool              `json:"if_needed,omitempty"`
	// From is a snapshot file or a destination of backups, as the founders find it. The cluster begins with its keys.
	From string    `json:"from,omitempty"`
	AsOf time.Time `json:"as_of,omitzero"` // chooses the newest backup of From that had ended by then
}

func (h *clusterHandlers) bootstrap(ctx context.Context, _ *http.Request, q BootstrapRequest) (struct{}, error) {
	if len(q.Voters) == 0 {
		return struct{}{}, problem("bad-request",
			`a bootstrap needs "voters": an object that maps each ID to its address`)
	}
	from, err := founding.NewSource(q.From, q.AsOf)
	if err == nil {
		err = founding.CheckAccess(from, member.Of(h.node).BackupLocations)
	}
	if err != nil {
		return struct{}{}, problem("bad-request", `"from": %v`, err)
	}
	err = h.coord.BootstrapFrom(ctx, q.Voters, from, q.IfNeeded)
	if _, isRefused := errors.AsType[*coordinator.Refusal](err); isRefused {
		return struct{}{}, err
	}
	if errors.Is(err, context.DeadlineExceeded) { // the default code would blame a missing leader
		err = problem("not-ready", "%v", err)
	}
	if errors.Is(err, coordinator.ErrFormed) && h.coord.Joined() {
		return struct{}{}, formedMemberHints.apply(err)
	}
	const again = "nothing was written; correct that, and run cluster bootstrap again"
	return struct{}{}, hints{"bad-request": again, "not-ready": again}.apply(err)
}

// formedMemberHints replaces the advice to join, which a member of a cluster would refuse.
var formedMemberHints = hints{
	"formed": "cluster status, or to add a member: cluster join ADDR --http-addr ITS_HTTP_ADDR",
}

// JoinRequest asks the member to join a cluster.
type JoinRequest struct {
	Addresses []string `json:"addresses"` // host:port of the cluster ports of existing members
}

func (h *clusterHandlers) join(ctx context.Context, _ *http.Request, q JoinRequest) (struct{}, error) {
	if len(q.Addresses) == 0 {
		return struct{}{}, problem("bad-request", "a join needs addresses of the cluster's members")
	}
	if id := h.coord.Placement().ClusterID; id != "" {
		return struct{}{}, formedMemberHints.apply(problem("formed", "member %s already belongs to cluster %s; "+
			"to let another member join, ask that one, with --http-addr", h.node.ID(), id))
	}
	err := h.coord.Join(ctx, q.Addresses)
	if errors.Is(err, coordinator.ErrHandshake) && problemOf(err).Code == "internal" {
		err = problem("bad-request", "%v", err)
	}
	const checkPort = "name the cluster port of a running member, not its HTTP port"
	return struct{}{}, hints{
		"bad-request": checkPort + "; both members need the same cluster key and CA",
		"no-leader":   checkPort + "; its cluster needs a leader",
		"internal":    checkPort + "; or look at the member's log",
	}.apply(err)
}

// Leaving is the response to an accepted leave request.
type Leaving struct {
	Member string `json:"member"`
}

func (h *clusterHandlers) leave(ctx context.Context, r *http.Request, _ NoBody) (Leaving, error) {
	if meant := r.Header.Get(memberHeader); meant != "" && meant != h.node.ID() {
		p := problem("rejected", "no member leaves: the request is for member %.64q, but has reached member %s", meant, h.node.ID())
		p.Hint = "set --http-addr to the member itself, and not to a load balancer"
		return Leaving{}, p
	}
	if h.opt.Leave == nil {
		return Leaving{}, problem("rejected",
			"member %s cannot leave through the API; its program has to call Node.Leave", h.node.ID())
	}
	if !h.coord.Joined() {
		return Leaving{}, fmt.Errorf("leave as member %s: %w; stop it instead", h.node.ID(), chainmail.ErrNoCluster)
	}
	id := h.node.ID()
	if p := h.coord.Placement(); len(p.Target) == 1 && membership.In(p.Target, id) {
		return Leaving{}, fmt.Errorf("leave as member %s: %w; stop it instead", id, chainmail.ErrLastMember)
	}
	accept := strings.FieldsFunc(r.URL.Query().Get("accept"), func(c rune) bool { return c == ',' })
	version, err := h.submitLeave(ctx, accept)
	if err != nil {
		return Leaving{}, fmt.Errorf("leave as member %s: %w", id, err)
	}
	h.opt.Leave(version)
	return Leaving{id}, nil
}

// submitLeave submits the removal of this member, unless the Raft log has it already. It waits for a
// running change only until ctx ends, so that a member never leaves long after it was asked to. It returns
// a placement version that has the request.
func (h *clusterHandlers) submitLeave(ctx context.Context, accept []string) (version uint64, _ error) {
	id := h.node.ID()
	q := admin.ChangeRequest{Remove: []string{id}, Accept: accept, By: id, Why: "leave"}
	for {
		p := h.coord.Placement()
		if m, _ := p.Member(id); m.Cause == membership.CauseRequested && m.State != membership.Active {
			return p.Version, nil
		}
		ch, err := h.coord.Submit(ctx, q)
		if r, ok := errors.AsType[*coordinator.Refusal](err); !ok || r.Code != membership.CodeRunning {
			return ch.Started, err
		}
		if h.coord.Await(ctx, func(now *membership.Placement) bool { return now.Revision > p.Revision }) != nil {
			return 0, err
		}
	}
}

func (h *clusterHandlers) limits(w http.ResponseWriter, r *http.Request) error {
	l := h.coord.Placement().Limits
	if err := readBody(r, &l); err != nil {
		return err
	}
	return respond(h.long.budget, w, r, http.StatusOK, func(ctx context.Context) (any, error) {
		return l, h.coord.SetLimits(ctx, l)
	})
}

func (h *clusterHandlers) upgrade(ctx context.Context, _ *http.Request, _ NoBody) (membership.UpgradeStatus, error) {
	return h.coord.Upgrade(ctx)
}

func (h *clusterHandlers) finalizeUpgrade(
	ctx context.Context, r *http.Request, _ NoBody,
) (membership.UpgradeStatus, error) {
	if typ := r.URL.Query().Get("type"); typ != "" {
		return h.coord.FinalizeSchema(ctx, typ)
	}
	return h.coord.FinalizeUpgrade(ctx)
}

func (h *clusterHandlers) locate(_ context.Context, r *http.Request, _ NoBody) (admin.Location, error) {
	typ, key, err := typeAndKeyParams(r)
	if err != nil {
		return admin.Location{}, err
	}
	return h.node.Admin().Locate(typ, key)
}

// ChangeList lists the running change first, then the ended ones, newest first.
type ChangeList struct {
	Changes []membership.Change `json:"changes"`
}

func (h *clusterHandlers) changes(_ context.Context, _ *http.Request, _ NoBody) (ChangeList, error) {
	return ChangeList{append([]membership.Change{}, h.coord.Placement().Changes()...)}, nil
}

func (h *clusterHandlers) plan(ctx context.Context, _ *http.Request, q admin.ChangeRequest) (admin.ChangePlan, error) {
	return h.node.Coordinator().Plan(ctx, q)
}

func (h *clusterHandlers) submit(w http.ResponseWriter, r *http.Request) error {
	var q admin.ChangeRequest
	if err := readBody(r, &q); err != nil {
		return err
	}
	key, err := IdempotencyKey(r)
	if err != nil {
		return err
	}
	q.Key = cmp.Or(key, q.Key)
	return respond(h.long.budget, w, r, http.StatusAccepted, func(ctx context.Context) (membership.Change, error) {
		ch, err := h.node.Coordinator().Submit(ctx, q)
		if err == nil {
			w.Header().Set("Location", withMountPrefix(r, GetProgress.At(ch.ID).Path()))
		}
		return ch, err
	})
}

func (h *clusterHandlers) progress(ctx context.Context, r *http.Request, _ NoBody) (admin.ChangeProgress, error) {
	id := changeRef(r.PathValue("id"))
	return h.node.Coordinator().Progress(ctx, id)
}

// steer pauses, resumes or aborts a change: POST /v1/changes/{id}:pause and so on.
func (h *clusterHandlers) steer(ctx context.Context, r *http.Request, _ NoBody) (membership.Change, error) {
	id, action, _ := strings.Cut(r.PathValue("id"), ":")
	switch action {
	case "pause":
		return h.coord.Pause(ctx, changeRef(id))
	case "resume":
		return h.coord.Resume(ctx, changeRef(id))
	case "abort":
		return h.coord.Abort(ctx, changeRef(id))
	}
	return membership.Change{}, problem("unknown-path",
		"unknown action; use POST %s:pause, :resume or :abort", withMountPrefix(r, "/v1/changes/"+id))
}

// changeRef converts the ID of a change in a path to the coordinator's notation. The running change
// is "running" in a path, and "" for the coordinator.
func changeRef(id string) string {
	if id == "running" {
		return ""
	}
	return id
}

func (h *clusterHandlers) suspendRemovals(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.ControlRemovals(ctx, membership.Removals{Suspend: true})
}

func (h *clusterHandlers) resumeRemovals(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.ControlRemovals(ctx, membership.Removals{Suspend: false})
}

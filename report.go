package chainmail

import (
	"context"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/report"
)

// Types of the reports about a member and its cluster.
type (
	// MemberStatus is the status of a member, as the member itself reports it.
	MemberStatus = report.MemberStatus
	// Filling is the progress of a member that fetches copies from other members.
	Filling = report.Filling
	// FillSource is a member from which another member fetches copies.
	FillSource = report.FillSource
	// Explanation is one member's view of a key, including why its messages are waiting there, if
	// they are.
	Explanation = report.Explanation
	// Location is the position of a key on the ring: its range, its owner and its replicas.
	Location = report.Location
	// ChangeProgress is the progress of a change.
	ChangeProgress = report.ChangeProgress
	// ProgressError is the most recent error that one member had while carrying out a change.
	ProgressError = report.ProgressError
	// Event is something that happened in the cluster, as this member saw it.
	Event = report.Event
	// Overview shows what the members of a cluster are doing now.
	Overview = report.Overview
	// Ownership shows who owns the keys.
	Ownership = report.Ownership
	// Minute holds the call statistics of one minute: counts, rate and latency.
	Minute = report.Minute
	// HotKey is a key that gets many messages.
	HotKey = report.HotKey
	// SlowKey is a key whose callers have been waiting for a long time.
	SlowKey = report.SlowKey
	// Metric is a value that a member measures.
	Metric = report.Metric
	// Histogram is the distribution of a Metric that measures durations, in seconds.
	Histogram = report.Histogram
	// Item is one key in a listing, with its state.
	Item = report.Item
	// ListPage is one page of a list of keys, sorted by key.
	ListPage = report.ListPage
)

// Members asks every member of the placement for its status. A member that does not answer within
// a second is returned with only its data from the Raft log, and with Reachable false.
func (n *Node) Members(ctx context.Context) []MemberStatus { return n.reporter.Members(ctx) }

// Overview asks every member what it is doing. Members that do not answer within a second are left
// out of the totals.
func (n *Node) Overview(ctx context.Context) (Overview, error) { return n.reporter.Overview(ctx) }

// Explain asks every member of a key's replica sets what it knows about the key. If the key is
// unavailable, the field Why in the owner's Explanation has the reason.
func (n *Node) Explain(ctx context.Context, typ, key string) ([]Explanation, error) {
	return n.reporter.Explain(ctx, typ, key)
}

// Locate computes where a key is, from this member's placement. Another replica may own the key for
// a while, if the owner has just started or cannot be reached. Explain shows who owns it now.
func (n *Node) Locate(typ, key string) (Location, error) { return n.reporter.Locate(typ, key) }

// List returns up to limit keys of a type with their states, sorted by key. It returns only keys
// that begin with prefix and sort after the argument after. If member is not empty, it returns
// only keys that this member owns.
//
// List never silently omits a key. If a majority of the replicas of some keys does not answer,
// List retries until ctx ends, or for 5 s if ctx has no deadline, and then fails. Each state is
// one that a read of the key could have returned during the call.
func (n *Node) List(ctx context.Context, member, typ, prefix, after string, limit int) (ListPage, error) {
	return n.reporter.List(ctx, report.Query{Type: typ, Prefix: prefix, After: after, Limit: limit, Member: member})
}

// Plan returns what a change would do, and estimates how many keys and bytes would move. The
// estimate uses the counts that the members report. If members do not answer in time, the plan
// names them and the estimate uses the counts of the others.
func (n *Node) Plan(ctx context.Context, q coordinator.ChangeRequest) (coordinator.ChangePlan, error) {
	return n.reporter.Plan(ctx, q)
}

// Progress returns the progress of a change. The id "" means the running change.
func (n *Node) Progress(ctx context.Context, id string) (ChangeProgress, error) {
	return n.reporter.Progress(ctx, id)
}

// PlanLoss is a dry run of DeclareLost: it returns what would be given up. It estimates the number
// of keys from the counts that the other members report.
func (n *Node) PlanLoss(ctx context.Context, q coordinator.LossRequest) (coordinator.LossPlan, error) {
	return n.reporter.PlanLoss(ctx, q)
}

// DeclareLost declares that the copies on some members are permanently lost. Keys that were
// blocked on these members become available again, without the data that only these members had.
// See coordinator.LossRequest.
func (n *Node) DeclareLost(ctx context.Context, q coordinator.LossRequest) (membership.Loss, error) {
	return n.coord.DeclareLost(ctx, q)
}

// PlanRecovery is a dry run of Recover. It returns a plan for rebuilding the Raft cluster from the
// members that answer, after a majority of the voters has been lost permanently.
func (n *Node) PlanRecovery(ctx context.Context) (coordinator.RecoveryPlan, error) {
	return n.reporter.PlanRecovery(ctx)
}

// Recover rebuilds the Raft cluster according to a plan from PlanRecovery. The voters that did not
// answer must no longer be running. If they come back with their old Raft log, they stop.
func (n *Node) Recover(ctx context.Context, q coordinator.RecoveryRequest) (membership.Recovery, error) {
	return n.coord.Recover(ctx, q)
}

// Events returns the recent events after a sequence number, and a channel that is closed when there
// are more.
func (n *Node) Events(after uint64) ([]Event, <-chan struct{}) { return n.reporter.Events(after) }

// Metrics returns the current metrics of this member, sorted by name. Package metrics exports them
// to Prometheus.
func (n *Node) Metrics() []Metric { return n.reporter.Metrics() }

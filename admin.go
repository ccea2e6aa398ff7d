package chainmail

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/status"
)

// Coordinator changes the members of a cluster, and steers their load. Any member accepts requests and
// forwards them to the Raft leader. Other processes get one from package client/remote. It is safe for
// concurrent use. To replace a with d and e, which have been started with Config.RetryJoin:
//
//	co := node.Coordinator()
//	change, err := co.Submit(ctx, admin.ChangeRequest{Add: []string{"d", "e"}, Remove: []string{"a"}})
//	if err == nil {
//		change, err = co.Wait(ctx, change.ID)
//	}
//
// In Wait, Progress and Abort, an id of "" means the running change. An error matches ErrRefused
// if the cluster rejects the request. The methods wait for a leader until ctx ends.
// The error then matches ErrNoLeader, or rpc.ErrUnknownOutcome if the request may have been committed.
type Coordinator interface {
	// Plan returns what a change would do, without submitting it. It estimates how many keys and bytes
	// would move, from the counts of the members that answer in time. Like Submit, it waits for new
	// members to register.
	Plan(ctx context.Context, q admin.ChangeRequest) (admin.ChangePlan, error)
	// Submit starts a change, and returns when the Raft log has it. One change runs at a time. A retry
	// with the same ChangeRequest.Key returns the same change.
	//
	// A change with a warning, such as admin.WarnReplicas, is refused unless ChangeRequest.Accept names
	// it. Submit waits until ctx ends for members that the change needs and that do not run yet, also
	// for those that have not registered.
	Submit(ctx context.Context, q admin.ChangeRequest) (admin.Change, error)
	// Wait waits until the ring is as a change has requested, and the members that it removes can be
	// switched off. The leader replaces a change if a member dies or returns meanwhile. Wait follows
	// that, and returns the last of these changes. If a joining member dies, Wait goes on until it is back.
	//
	// The error matches ErrAborted if an operator aborts the change or undoes its request. If ctx ends
	// earlier, the change continues.
	Wait(ctx context.Context, id string) (admin.Change, error)
	// Progress reports how far a change has advanced, and what it is waiting for.
	Progress(ctx context.Context, id string) (admin.ChangeProgress, error)
	// Abort ends a change after its last finished step. Finished steps are not undone.
	Abort(ctx context.Context, id string) (admin.Change, error)

	// Cordon makes a member own a key only if no other replica can. It stays a replica, so no copy moves.
	// That lasts until Uncordon, also through restarts.
	Cordon(ctx context.Context, member string) error
	// Uncordon lets a member own its keys again.
	Uncordon(ctx context.Context, member string) error
	// SetOwner names the replica that should own a key, or with an empty member lets the cluster choose again.
	// While that member is down, cordoned or no longer a replica, another one owns the key. At most 256 keys can
	// have a named owner.
	SetOwner(ctx context.Context, typ, key, member string) error
	// DisableBalancer keeps the leader from giving hot keys to other replicas, and undoes its moves.
	DisableBalancer(ctx context.Context) error
	// EnableBalancer lets the leader move hot keys again. That is the default.
	EnableBalancer(ctx context.Context) error

	// Usage asks every member how much work it does and how much data it stores, as `cluster top` does.
	// It needs no leader. A member that does not answer within a second has MemberUsage.Error.
	Usage(ctx context.Context) (admin.Usage, error)

	// Placement returns the members, the rings and the running change, as the leader has them.
	Placement(ctx context.Context) (admin.Placement, error)
	// Follow yields the placement, and then each newer one. It skips those that were replaced while the
	// loop's body ran. It lasts through elections, and yields an error only at its end: when ctx ends,
	// the Coordinator is closed, or a client is refused.
	Follow(ctx context.Context) iter.Seq2[admin.Placement, error]
}

// memberChanges is the Coordinator that applications use to change the members of the cluster. It
// adds progress reports to the internal coordinator.
type memberChanges struct {
	*coordinator.Coordinator
	reporter *status.Reporter
}

func (c memberChanges) Progress(ctx context.Context, id string) (admin.ChangeProgress, error) {
	return c.reporter.Progress(ctx, id)
}

func (c memberChanges) SetOwner(ctx context.Context, typ, key, member string) error {
	if key == "" || len(key) > protocol.DefaultName {
		text := fmt.Sprintf("key of type %.64q is %d bytes; 1 to %d are allowed", typ, len(key), protocol.DefaultName)
		return &coordinator.Refusal{Result: membership.Result{Code: membership.CodeInvalid, Text: text}}
	}
	return c.Coordinator.SetOwner(ctx, typ, key, member)
}

func (c memberChanges) Usage(ctx context.Context) (admin.Usage, error) { return c.reporter.Usage(ctx) }

func (c memberChanges) Placement(ctx context.Context) (admin.Placement, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return admin.Placement{}, err
	}
	return p.Describe()
}

func (c memberChanges) Follow(ctx context.Context) iter.Seq2[admin.Placement, error] {
	return coordinator.Follow(ctx, c)
}

// Admin is the operator's interface to a member. The HTTP API and the command line are built on it. It
// is safe for concurrent use.
type Admin interface {
	// Ready runs this member's readiness checks. All of them are OK if the member serves. After each
	// start, it needs a Raft leader once, to register, and does not serve until then. From then on it
	// needs no leader, and of the other members only a quorum of some keys.
	//
	// After a start, one check waits until the reachable members route this member's keys to it again
	// instead of to other replicas. That wait lasts at most 8 times Membership.DownAfter, from when
	// each member has answered this one or has timed out.
	Ready(ctx context.Context) []admin.Check
	// MayStop waits until the members with the given IDs can stop together without making keys or the Raft
	// log unavailable. The default is this member. Call it before each step of a rolling update. It ignores
	// types with fewer than three replicas, whose keys wait during any restart.
	//
	// It waits while this member reaches no leader, unless it is about this member, and that has never
	// belonged to a cluster or has left it.
	//
	// The error matches ErrRefused if waiting cannot help. If ctx ends first, the error has the obstacle.
	MayStop(ctx context.Context, ids ...string) error
	// Members asks every member of the placement for its status. A member that does not answer within
	// a second is returned with only its data from the Raft log, and with Reachable false.
	Members(ctx context.Context) []admin.MemberStatus
	// Overview asks every member what it is doing. Members that do not answer within a second are left
	// out of the totals.
	Overview(ctx context.Context) (admin.Overview, error)
	// Problems returns what is wrong or unusual in the cluster, the most urgent first, as `cluster status`
	// prints it. The cluster is healthy if each is only a notice. Like Overview, it asks every member.
	Problems(ctx context.Context) ([]admin.StatusProblem, error)
	// Events returns the recent events after a sequence number, and a channel that is closed when there
	// are more.
	Events(after uint64) ([]admin.Event, <-chan struct{})
	// Metrics returns the current metrics of this member, sorted by name. Package metrics exports them
	// to Prometheus.
	Metrics() []admin.Metric
	// Incarnation returns the number of this member's incarnation. It stays the same across restarts for
	// as long as the member keeps its copies.
	Incarnation() uint64
	// Conflicts returns the members of other clusters that this member has found in the last minute at
	// the addresses of its own peers or of Config.RetryJoin. No data is exchanged with them.
	Conflicts() []admin.Conflict

	// Locate computes where a key is, from this member's placement. Another replica may own the key for
	// a while, if the owner has just started or cannot be reached. Explain shows who owns it now.
	Locate(typ, key string) (admin.Location, error)
	// Explain asks every member of a key's replica sets what it knows about the key. If the key is
	// unavailable, the field Why in the owner's Explanation has the reason.
	Explain(ctx context.Context, typ, key string) ([]admin.Explanation, error)

	// Indexes reports how far the secondary indexes of all members' programs are built.
	Indexes(ctx context.Context) []admin.IndexStatus
	// Messages returns the interface to durable messages.
	Messages() Messages

	// Save writes a snapshot of all keys to the file at path, as `cluster snapshot save` does. The cluster keeps
	// serving. The file gets its name only when it is complete. For backups on a schedule, see Config.Backup.
	//
	// The error matches ErrBadInput if the path or the options cannot be used, and also fs.ErrExist if the file
	// exists. With ErrFlawed, there is a file all the same. If no leader answers for 30 seconds, its name is path
	// plus ".uncoordinated", and the error also matches ErrNoLeader.
	Save(ctx context.Context, path string, o admin.SaveOptions) (admin.Saved, error)
	// Restore brings back the keys of a snapshot, as `cluster snapshot restore` does. from is the path of a file,
	// or a destination as in Backup.To. Restore reads the whole snapshot before it writes. It merges: keys that
	// were created later stay. Meanwhile, the restored keys get no durable messages and no calls with an
	// idempotency key.
	//
	// A whole snapshot in a new cluster continues its messages and workflows. After any other restore, those
	// that could take effect twice wait for an operator, and the result counts them. After the loss of a cluster,
	// name its directory in the destination, and set Overwrite for the keys that the program creates at its start.
	//
	// Nothing has changed if the error matches ErrBadInput, or ErrRefused, which asks to end an upgrade or
	// another restore first.
	// After ErrInterrupted, delivery stays paused until the same restore succeeds. With ErrIncomplete or ErrFlawed,
	// the result is valid. Keys are left out if they have another state, or are pinned to a missing member.
	Restore(ctx context.Context, from string, o admin.RestoreOptions) (admin.Restored, error)
	// Export writes the states of an actor type to w in key order, with the entries of their logs, as `cluster
	// actors export` does. The format is JSON Lines or CSV. An export is not a backup: it lacks undelivered
	// messages, and reads its keys at different times.
	//
	// The error matches rpc.ErrRejected if the type is unknown, or is a workflow or a topic, and rpc.ErrFailed
	// if a key cannot be decoded. After an error, w lacks some rows.
	Export(ctx context.Context, typ string, w io.Writer, o admin.ExportOptions) (admin.Exported, error)
	// Import stores the rows in r as states of an actor type, as `cluster actors import` does. It runs no handler,
	// but updates the indexes. It checks all rows before it stores the first, and keeps a large input in a
	// temporary file meanwhile. The rows are not stored atomically.
	//
	// The error matches ErrBadInput if rows are wrong, and names up to ten of their lines. It matches
	// rpc.ErrRejected as for Export. Only after ErrInterrupted may some rows be stored.
	Import(ctx context.Context, typ string, r io.Reader, o admin.ImportOptions) (admin.Imported, error)
	// FinalizeUpgrade raises the cluster version to the newest one that the members support, as `cluster upgrade
	// finalize` does. It returns the version that the cluster has then. It cannot be undone: no older program can
	// be started afterwards. It does nothing if the version is the newest.
	//
	// The error matches ErrRefused while a member has an older program, and ErrNoLeader as for Coordinator.
	FinalizeUpgrade(ctx context.Context, o admin.UpgradeOptions) (version int, _ error)

	// PlanLoss is a dry run of DeclareLost: it returns what would be given up. It estimates the number
	// of keys from the counts that the other members report.
	PlanLoss(ctx context.Context, q admin.LossRequest) (admin.LossPlan, error)
	// DeclareLost declares that the copies on some members are permanently lost. The members must be down
	// or refilling. Keys that were blocked on them continue without the data that only they had, but only
	// when the members that are down have been removed by a change, or have started again.
	DeclareLost(ctx context.Context, q admin.LossRequest) (admin.Loss, error)
	// PlanRecovery is a dry run of Recover. It returns a plan for rebuilding the Raft cluster from the
	// members that answer, after a majority of the voters has been lost permanently.
	PlanRecovery(ctx context.Context) (admin.RecoveryPlan, error)
	// Recover rebuilds the Raft cluster according to a plan from PlanRecovery. The voters that did not
	// answer must no longer be running. If they come back with their old Raft log, they stop.
	Recover(ctx context.Context, q admin.RecoveryRequest) (admin.Recovery, error)

	// Limits returns the limits of this member.
	Limits() Limits
	// SetLimits replaces the limits of this member. Nothing is evicted when a limit is lowered: only
	// new messages, connections and writes are refused.
	SetLimits(l Limits) error
}

// operator is the Admin of a Node, through which operators inspect and repair the cluster. It
// forwards each call to a component of the member.
type operator struct {
	*status.Reporter
	n *parts
}

func (o operator) Ready(ctx context.Context) []admin.Check { return o.n.self.Ready(ctx) }
func (o operator) Limits() Limits                          { return *o.n.limits.Load() }
func (o operator) Incarnation() uint64                     { return o.n.self.Incarnation }

func (o operator) DeclareLost(ctx context.Context, q admin.LossRequest) (admin.Loss, error) {
	return o.n.coord.DeclareLost(ctx, q)
}

func (o operator) Recover(ctx context.Context, q admin.RecoveryRequest) (admin.Recovery, error) {
	return o.n.coord.Recover(ctx, q)
}

func (o operator) SetLimits(l Limits) error {
	if err := cmp.Or(l.check(), o.n.checkNewMemory(l.Memory)); err != nil {
		return err
	}
	was := o.Limits().byName()
	l = o.n.adoptLimits(l)
	var changed []any
	for _, x := range l.all() {
		if *x.value != was[x.name] {
			changed = append(changed, x.name, *x.value)
		}
	}
	if len(changed) > 0 {
		o.n.log.Info("limits have changed", changed...)
	}
	o.ShowLimits(l.byName())
	o.n.transport.SetLimits(l.transport())
	o.n.engine.SetLimits(o.n.coreLimits(l))
	return nil
}

func (o operator) Indexes(ctx context.Context) []admin.IndexStatus {
	return status.Indexes(ctx, o.n.reporter)
}

package status

import (
	"cmp"
	"context"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/backup"
)

// Status is an overview of the cluster, as the queried member sees it.
type Status struct {
	// Problems lists what is wrong or unusual, the most urgent first.
	Problems []admin.StatusProblem `json:"problems"`

	Member         string            `json:"member"`
	Program        string            `json:"program_version"`
	ClusterID      string            `json:"cluster_id"`
	Version        uint64            `json:"version"`
	Stage          string            `json:"stage"`
	Forming        bool              `json:"forming,omitempty"`    // the member has a Raft log, but no cluster ID yet
	NotJoined      string            `json:"not_joined,omitempty"` // why the cluster refuses to admit this member
	Leader         string            `json:"leader"`               // "" if none can be reached
	Ready          bool              `json:"ready"`
	Checks         []admin.Check     `json:"checks"`
	Members        int               `json:"members"`
	Up             int               `json:"up"`
	Refilling      []string          `json:"refilling,omitempty"`
	Down           []string          `json:"down,omitempty"`          // members that are down and are on the ring or joining it
	Keepers        []string          `json:"down_keepers,omitempty"`  // removed members that are down and hold the only copies of some keys
	Standbys       []string          `json:"down_standbys,omitempty"` // other members that are down; nothing waits for them
	Ring           []string          `json:"ring"`                    // members of the base ring
	Zones          map[string]int    `json:"zones,omitempty"`         // number of these members, by zone
	Replicas       int               `json:"replicas"`
	MissingMembers int               `json:"missing_members,omitempty"` // members too few for the largest replica count
	Limits         membership.Limits `json:"limits"`
	// Cluster is the current cluster version, and Newest is the newest one that its members
	// support.
	Cluster int                `json:"cluster_version"`
	Newest  int                `json:"newest_cluster_version"`
	Running *membership.Change `json:"running,omitempty"`
	Waiting []string           `json:"waiting,omitempty"`
	// LastChange is the last change, with its goal and its leavers. It is nil while one is running.
	LastChange *Ending `json:"last_change,omitempty"`
	// StoreMissing lists the members that have started without a store that is still needed.
	StoreMissing []string `json:"store_missing,omitempty"`
	// Away lists the members that have left, but return to the ring when they are started again.
	Away []string `json:"away,omitempty"`
	// Cordoned lists the members that own a key only if no other replica can.
	Cordoned []string `json:"cordoned,omitempty"`
	// Reserved lists the members from which the leader keeps other keys away, because one of theirs is so hot.
	Reserved         []string `json:"reserved,omitempty"`
	BalancerDisabled bool     `json:"balancer_disabled,omitempty"`
	// HeldBack is an automatic change that the leader does not submit, because it fails a check.
	HeldBack membership.HeldBack `json:"held_back,omitzero"`
	// Conflicts lists the members of other clusters that the queried member has encountered in the
	// last minute.
	Conflicts []admin.Conflict `json:"conflicts,omitempty"`
	// Backup describes the scheduled backups. It is nil if there are none.
	Backup *admin.BackupStatus `json:"backup,omitempty"`
}

// Status returns the status. activity is what the members have just reported, or is empty.
func (r *Reporter) Status(ctx context.Context, activity admin.Overview) Status {
	p := r.Log.Placement()
	raft := r.Log.Status()
	out := Status{Member: r.ID, Program: r.Log.Program(), ClusterID: raft.ClusterID,
		Version: p.Version, Stage: p.Stage.String(),
		Leader: raft.LeaderID, Checks: r.Member.Ready(ctx), Ready: true, Members: len(p.Members),
		Replicas: p.Replicas[""], MissingMembers: p.MissingMembers(), Limits: p.Limits, Ring: []string{},
		Conflicts: r.Conflicts(), Away: AwayMembers(p), HeldBack: p.HeldBack,
		Cordoned: p.Steering.Cordoned, Reserved: p.Steering.Reserved, BalancerDisabled: p.Steering.IsManual}
	out.Forming = raft.HasState && raft.ClusterID == ""
	u := p.Upgrade()
	out.Cluster = u.Version
	out.Newest = u.Newest
	if p.Running != nil {
		out.Running = &p.Changes()[0]
	} else {
		for last := range Endings(p) {
			out.LastChange = &last
			break
		}
	}
	for _, c := range out.Checks {
		out.Ready = out.Ready && c.OK
	}
	noLeader := r.Member.NoLeader()
	if noLeader != "" {
		// Raft may still name a leader for some seconds after the quorum is lost.
		out.Leader = ""
	}
	if err := r.Log.NotJoined(); err != nil {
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
		if m.StoreMissing {
			out.StoreMissing = append(out.StoreMissing, m.ID)
		}
		if m.Refilling {
			out.Refilling = append(out.Refilling, m.ID)
		}
	}
	out.Zones = map[string]int{}
	for _, m := range p.Base {
		out.Ring = append(out.Ring, m.ID)
		out.Zones[m.Zone]++
	}
	if all := p.Changes(); len(all) > 0 {
		last, _ := r.Progress(ctx, all[0].ID) // cannot fail, because this member knows the change
		for _, x := range last.Waiting {
			out.Waiting = append(out.Waiting, x.String())
		}
	}
	out.Backup = cmp.Or(backup.StatusOf(activity.Members), r.Backups.Status())
	f := facts{Status: out, placement: p, activity: activity, noLeader: noLeader, awaitsVote: r.Log.AwaitsVote()}
	isRebuilding := slices.ContainsFunc(p.Builds, func(s membership.BuildState) bool { return s.IsRebuilding })
	if isRebuilding && len(activity.Members) > 0 { // a local status waits for no other member
		f.indexes = Indexes(ctx, r)
	}
	out.Problems = problemsOf(f)
	return out
}

// AwayMembers returns the IDs for Status.Away.
func AwayMembers(p *membership.Placement) []string {
	return slices.DeleteFunc(p.Wanted(), func(id string) bool {
		_, isListed := p.Member(id)
		return isListed
	})
}

// Problems implements chainmail.Admin.
func (r *Reporter) Problems(ctx context.Context) ([]admin.StatusProblem, error) {
	activity, err := r.Overview(ctx)
	if err != nil {
		return nil, err
	}
	return r.Status(ctx, activity).Problems, nil
}

// Conflicts implements chainmail.Admin.
func (r *Reporter) Conflicts() (out []admin.Conflict) {
	for _, c := range r.Transport.Conflicts() {
		out = append(out, admin.Conflict{Member: c.Member, Address: c.Address, ClusterID: c.ClusterID, Own: c.Own, Text: c.Error()})
	}
	return out
}

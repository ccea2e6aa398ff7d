package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
)

// The placement does not have the members' free space and clocks. So whoever submits a change asks
// the members, and adds the resulting warnings to the command. It binds the command to the version
// that it has used for that. membership.Checks decides.

// Inspector asks the members of a placement for what the placement does not have.
type Inspector interface {
	Inspect(ctx context.Context, p *membership.Placement) Inventory
}

// Inventory has the members' answers to an Inspector.
type Inventory struct {
	Members []admin.MemberStatus
	Types   []admin.TypeTotal // nil if no member has counted its keys
	Silent  []string          // members of the ring that have not counted their keys
}

// observedWarnings are the names of the warnings that observe can return.
var observedWarnings = []string{admin.WarnClock, admin.WarnDisk, admin.WarnDown}

// prepare returns cmd with the members' observations, and the result that it would have on p.
func (c *local) prepare(ctx context.Context, p *membership.Placement,
	cmd membership.ChangeCommand) (membership.ChangeCommand, membership.Result) {
	// Try without observations first. That costs no requests, and a removal may be held back for days.
	r := dryRun(p, cmd)
	isUnaccepted := func(name string) bool { return !slices.Contains(cmd.Accept, name) }
	if r.Code != membership.CodeOK || !slices.ContainsFunc(observedWarnings, isUnaccepted) {
		return cmd, r
	}
	x, err := preview(p, cmd)
	if err != nil {
		return cmd, membership.Result{Code: membership.CodeInvalid, Version: p.Version, Text: err.Error()}
	}
	cmd.Observed = c.observe(ctx, p, &x.plan)
	cmd.ExpectVersion = p.Version
	return cmd, dryRun(p, cmd)
}

// dryRun returns the result that a change would have on p.
func dryRun(p *membership.Placement, cmd membership.ChangeCommand) membership.Result {
	_, r := membership.Apply(*p, membership.Command{Change: &cmd})
	return r
}

// observe asks the members, adds the estimates and their notes to a plan, and returns the warnings about it.
func (c *local) observe(ctx context.Context, p *membership.Placement, plan *admin.ChangePlan) (out []membership.Warning) {
	if c.cfg.Inspector == nil || len(p.Base) == 0 {
		return nil
	}
	inventory := c.cfg.Inspector.Inspect(ctx, p)
	if inventory.Types != nil {
		Estimate(plan, inventory.Types, inventory.Silent, p)
	}
	if why := whyBackupsStop(p, inventory.Members, plan.Target); why != "" {
		plan.Checks = append(plan.Checks, admin.PlanCheck{Name: "backups", OK: true, Why: why})
	}
	for _, x := range plan.Transfers {
		if i := slices.IndexFunc(inventory.Members, func(m admin.MemberStatus) bool { return m.ID == x.Member }); i >= 0 {
			out = append(out, checkReceiver(p, inventory.Members[i], x.ReceivesBytes)...)
		}
	}
	return out
}

// whyBackupsStop returns a note if the cluster makes backups, and members of the target could lead without making
// them. It is no warning, so that it never delays the replacement of a dead member.
func whyBackupsStop(p *membership.Placement, members []admin.MemberStatus, target []string) string {
	isScheduled := p.Delivery.BackupRetention != 0
	var unconfigured []string
	for _, m := range members {
		isScheduled = isScheduled || m.Backup != nil
		if m.Reachable && m.Backup == nil && !m.NonVoter && slices.Contains(target, m.ID) {
			unconfigured = append(unconfigured, m.ID)
		}
	}
	if !isScheduled || len(unconfigured) == 0 {
		return ""
	}
	return `backups stop while a member without backup.to is the leader; copy the "backup" block of the others to ` +
		plural.List(unconfigured, ", ")
}

// checkReceiver returns the warnings about a member of the old or the new ring, which would receive
// the given number of bytes.
func checkReceiver(p *membership.Placement, m admin.MemberStatus, bytes int64) (out []membership.Warning) {
	warn := func(check, format string, args ...any) {
		out = append(out, membership.Warning{Check: check, Why: "member " + m.ID + " " + fmt.Sprintf(format, args...)})
	}
	isNew := !p.Places(m.ID)
	if !m.Reachable && !m.Down && (isNew || m.Durable && bytes > 0) { // the placement tells if it is down
		warn(admin.WarnDown, "has not reported its clock and its free space; see: cluster members")
	}
	if isNew && m.ClockOffset.Abs() > admin.MaxClockOffset {
		warn(admin.WarnClock, "has a clock that differs from those of the ring by %s, "+
			"so it would own no keys, and another wrong clock could outvote the right ones; correct it", m.ClockOffset.Round(time.Second))
	}
	free := m.Store.FreeBytes - m.Store.ReserveBytes + m.Store.ArchiveBytes
	if !membership.In(p.Base, m.ID) { // its present copies are discarded, or already counted in bytes
		free += m.Store.DiskBytes
	}
	hasDisk := m.Store.ReserveBytes > 0
	if hasDisk && bytes > max(free, 0) {
		warn(admin.WarnDisk, "would receive about %d MB, but has space for %d MB, so the change would wait; "+
			"enlarge its disk, or add more members", bytes/1e6, max(free, 0)/1e6)
	}
	return out
}

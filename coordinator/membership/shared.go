package membership

import "chainmail/admin"

// These parts of a Placement are also shown to applications, so package admin defines and documents them.
// Snapshots and log entries contain their JSON encoding.
type (
	Member   = admin.Member
	State    = admin.State
	Phase    = admin.Phase
	Change   = admin.Change
	Outcome  = admin.Outcome
	Count    = admin.Count
	Limits   = admin.TransferLimits
	Ban      = admin.Ban
	Loss     = admin.Loss
	Recovery = admin.Recovery
	Gap      = admin.Gap
)

// The values of State, Phase and Outcome.
const (
	Standby, Active, Leaving             = admin.Standby, admin.Active, admin.Leaving
	Serving, Starting, Stopping, Stopped = admin.Serving, admin.Starting, admin.Stopping, admin.Stopped
	Running, Done, Aborted, Retargeted   = admin.Running, admin.Done, admin.Aborted, admin.Retargeted
)

package membership

import (
	"chainmail/admin"
	"chainmail/internal/view"
)

// The engine uses these types too, so package view defines and documents them.
type (
	Stage      = view.Stage
	Kept       = view.Kept
	What       = view.What
	Steering   = view.Steering
	Preference = view.Preference
)

// The values of Stage and What.
const (
	StageStable = view.Stable
	StageCopy   = view.Copy
	StageSwitch = view.Switch

	Copied   = view.Copied
	Filled   = view.Filled
	Refilled = view.Refilled
	Single   = view.Single
)

// These parts of a Placement are also shown to applications, so package admin defines and
// documents them. Their json tags also apply to snapshots and log entries.
type (
	Member   = admin.Member
	State    = admin.State
	Cause    = admin.Cause
	Phase    = admin.Phase
	Change   = admin.Change
	Outcome  = admin.Outcome
	Count    = admin.Count
	Weight   = admin.Weight
	Limits   = admin.TransferLimits
	Ban      = admin.Ban
	Loss     = admin.Loss
	Recovery = admin.Recovery
	Gap      = admin.Gap
)

// The values of State, Cause, Phase and Outcome.
const (
	Standby, Joining, Active             = admin.Standby, admin.Joining, admin.Active
	Leaving, Draining, Left              = admin.Leaving, admin.Draining, admin.Left
	NoCause, CauseRequested              = admin.NoCause, admin.CauseRequested
	CauseDown, CauseShutdown             = admin.CauseDown, admin.CauseShutdown
	Serving, Starting, Stopping, Stopped = admin.Serving, admin.Starting, admin.Stopping, admin.Stopped
	Running, Done, Aborted, Retargeted   = admin.Running, admin.Done, admin.Aborted, admin.Retargeted
)

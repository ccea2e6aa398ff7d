package protocol

import "chainmail/internal/view"

// The membership state machine uses these types too, so package view defines and documents them.
type (
	Placement  = view.Placement
	MemberInfo = view.Member
	TypeSet    = view.TypeSet
	Delivery   = view.Delivery
	Kept       = view.Kept
	Stage      = view.Stage
	Reported   = view.What
)

// The values of Stage and Reported.
const (
	Stable = view.Stable
	Copy   = view.Copy
	Switch = view.Switch

	ReportCopied   = view.Copied
	ReportFilled   = view.Filled
	ReportRefilled = view.Refilled
	ReportSingle   = view.Single
	// ReportPinned says that a pinned key waits for Raft. It is no part of the Raft log, because the
	// member records more than that; see core.Core.OpenPinned.
	ReportPinned = ReportSingle + 1
)

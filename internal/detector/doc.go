// Package detector is the failure detector: it determines from heartbeats which members can reach
// each other. It is pure: time is passed in, and it does no I/O.
//
// Each member sends heartbeats to all others. A heartbeat carries a [Report], which lists the
// members that its sender cannot reach. A member is considered unreachable
//
//   - when its process is dead: nothing listens at its address
//   - when it has not answered for Config.Timeout
//   - when it reports that it hangs.
//
// A link is also broken if only heartbeats pass over it; see [Detector.SetLinkStalled].
//
// One member's observation applies only to its own link. A member is gone only if no other member
// is known to reach it either. See [Links] and [Detector.UnreachableByAll].
//
// The reports also show whether the other members route this member's keys to it. A member waits
// for that, up to a limit, before it reports ready. See [Detector.Unconfirmed].
//
// A slow machine should not make members look unreachable. So time in which this process was
// paused does not count towards the timeout, and the timeout grows when round trips are slow or
// this member's own timers fire late.
package detector

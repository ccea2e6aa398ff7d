// Package detector finds out from heartbeats which members reach each other. It is pure: time is
// passed in, and nothing is sent.
//
// Each member sends heartbeats to all others. A heartbeat lists the members that its sender does
// not reach. A member is not reached
//
//   - when its process is dead: nothing listens at its address
//   - when it has not answered for Config.Timeout
//   - when it reports that it hangs.
//
// What one member finds out concerns only its own connection. If others reach the same member, it
// is not lost. See [Links].
//
// The reports also show whether the other members send this member's keys to it. A member waits
// for that, up to a limit, before it reports ready. See [Detector.Unconfirmed].
//
// A slow machine is no reason to treat a member as lost. Time in which this member's own timers did
// not run does not count. The patience grows with slow round trips and with delays of this member's
// own timers.
package detector

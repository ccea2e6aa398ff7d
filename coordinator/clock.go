package coordinator

import "time"

// Clock has the time that the members agree on, as Unix time in nanoseconds. One wrong clock, of a
// proposer or of the leader, would otherwise end a running snapshot.
type Clock interface {
	// Wall returns the time for commands.
	Wall() uint64
	// DueWall returns the time up to which work is due. It is 0 while the time is unknown.
	DueWall() uint64
}

// ownClock is the Clock of a Coordinator without a member.
type ownClock struct{}

func (ownClock) Wall() uint64      { return uint64(time.Now().UnixNano()) }
func (c ownClock) DueWall() uint64 { return c.Wall() }

func timeOf(wall uint64) time.Time { return time.Unix(0, int64(wall)) }

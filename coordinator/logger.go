package coordinator

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLog is the logger for hashicorp/raft. It lowers to debug level the warnings and errors
// that Raft logs while a member starts, joins or shuts down, or in a leadership transfer. The leader
// loop already logs which members are down, and each member warns if it has no leader for long.
type raftLog struct{ hclog.Logger }

func newRaftLog(l hclog.Logger) raftLog { return raftLog{l.Named("raft")} }

// newerTerm is what Raft logs on a leader that has handed over the leadership.
const newerTerm = "peer has newer term, stopping replication"

// routineWarnings are steps of the protocol that healthy starts and joins take.
var routineWarnings = []string{
	// A joiner waits until the leader has sent it a configuration.
	"no known peers, aborting election",
	"not part of stable configuration, aborting election",
	// The leader searches for the end of a follower's log.
	"appendEntries rejected, sending older logs",
	// A member that starts asks for votes before it has heard from the leader.
	"rejecting pre-vote request since we have a leader",
	// A candidate whose log is behind loses the election.
	"rejecting pre-vote request since our last term is greater",
	"rejecting pre-vote request since our last index is greater",
	"rejecting vote request since our last term is greater",
	"rejecting vote request since our last index is greater",
}

// missingPreviousLog is what a follower logs in that search, but also if its store fails.
const missingPreviousLog = "failed to get previous log"

func (l raftLog) Debug(message string, args ...any) { l.Logger.Debug(message, readable(args)...) }

func (l raftLog) Info(message string, args ...any) { l.Logger.Info(message, readable(args)...) }

func (l raftLog) Warn(message string, args ...any) {
	isBehind := message == missingPreviousLog && slices.ContainsFunc(args, isLogNotFound)
	if isBehind || slices.Contains(routineWarnings, message) {
		l.Debug(message, args...)
		return
	}
	l.Logger.Warn(message, readable(args)...)
}

func (l raftLog) Error(message string, args ...any) {
	if message == newerTerm || slices.ContainsFunc(args, isConnectionEnd) || slices.ContainsFunc(args, isNotAdmitted) {
		l.Debug(message, args...)
		return
	}
	l.Logger.Error(message, readable(args)...)
}

// readable replaces the values that have a String method with their text. Raft logs itself, which as
// JSON is {}, and constants, which are numbers.
func readable(args []any) []any {
	out := slices.Clone(args)
	for i, x := range out {
		if _, ok := x.(fmt.Stringer); ok {
			out[i] = fmt.Sprint(x)
		}
	}
	return out
}

func isLogNotFound(x any) bool {
	err, _ := x.(error)
	return errors.Is(err, raft.ErrLogNotFound)
}

// isNotAdmitted reports whether x is a joiner's answer to the leader's first entries. Raft's transport
// keeps only the text of an error.
func isNotAdmitted(x any) bool {
	err, ok := x.(error)
	return ok && err.Error() == errNotAdmitted.Error()
}

// isConnectionEnd reports whether x is an error for a connection that was closed, reset or refused.
func isConnectionEnd(x any) bool {
	err, _ := x.(error)
	if c, ok := x.(interface{ Cause() error }); ok { // msgpack errors have Cause instead of Unwrap
		err = c.Cause()
	}
	ends := []error{io.EOF, io.ErrUnexpectedEOF, net.ErrClosed,
		raft.ErrTransportShutdown, syscall.ECONNRESET, syscall.EPIPE, syscall.ECONNREFUSED}
	return slices.ContainsFunc(ends, func(end error) bool { return errors.Is(err, end) })
}

package member

import (
	"cmp"
	"fmt"
	"strings"

	"chainmail/coordinator"
)

// NoLeader explains why this member reaches no Raft leader. It returns "" if it reaches one.
func (c *checks) NoLeader() string {
	st := c.Coordinator.Status()
	minority := c.minority(st.Servers)
	if st.LeaderID != "" && minority == "" {
		return ""
	}
	why := cmp.Or(c.refusedText(), c.Coordinator.NoLeaderReason(), minority, "no leader is known")
	if c.IsOut() { // the other members only seem to be down, because they refuse this one
		why = c.unlistedText()
	}
	if !st.HasState && c.Coordinator.NotJoined() != nil {
		why += "; this member has no Raft log, so if it was a member before, check that its data directory is mounted"
	}
	return why
}

// refusedText describes why handshakes with other members fail, or returns "".
func (c *checks) refusedText() string {
	if err := c.Transport.Refused(); err != nil {
		return "other members cannot be reached: " + err.Error()
	}
	return ""
}

// minority explains that Raft has lost its quorum and which voters are unreachable. It returns "" if
// there is a quorum. It uses the failure detector, because Raft takes a few seconds to notice that
// there is no leader.
func (c *checks) minority(servers []coordinator.Server) string {
	voters, lost := 0, []string(nil)
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		if _, gone := c.reachability.UnreachableByAll(s.ID); gone {
			lost = append(lost, s.ID)
		}
	}
	if len(lost) == 0 || 2*len(lost) < voters {
		return ""
	}
	return fmt.Sprintf("there is no leader, because %d of %d voters cannot be reached: start %s again. "+
		"If they run, check the network, and that their data directories are mounted. "+
		`If they were replaced while this member was away, list a running member in its "retry_join". `+
		"If they are lost permanently, run: cluster operator recover", len(lost), voters, strings.Join(lost, ", "))
}

package coordinator

import (
	"fmt"
	"strings"
	"sync/atomic"
	"time"
)

const (
	noLeaderWarnFactor   = 10 // heartbeat timeouts until the first warning; an election takes one or two
	noLeaderWarnInterval = time.Minute
)

// noLeader tracks how long this member has been without a leader, in order to warn operators. Only
// the leader loop uses it, except that NoLeaderReason reads the stored explanation.
type noLeader struct {
	since, warnedAt time.Time
	why             atomic.Pointer[string]
}

// warnIfNoLeader logs a warning once there has been no leader for noLeaderWarnFactor heartbeat
// timeouts, and repeats it every noLeaderWarnInterval.
func (c *leader) warnIfNoLeader(now time.Time) {
	a := &c.noLeader
	if c.HasLeader() || c.raft.LastIndex() == 0 {
		a.since = time.Time{}
		a.warnedAt = time.Time{}
		a.why.Store(nil)
		return
	}
	if a.since.IsZero() {
		a.since = now
	}
	if now.Sub(a.since) < noLeaderWarnFactor*c.cfg.Heartbeat || now.Sub(a.warnedAt) < noLeaderWarnInterval {
		return
	}
	a.warnedAt = now
	why := c.explainNoLeader(now.Sub(a.since))
	a.why.Store(&why)
	c.log.Warn("no leader for a long time",
		"member", c.cfg.Self.ID, "elapsed", now.Sub(a.since).Round(time.Second).String(), "why", why)
}

func (c *leader) explainNoLeader(d time.Duration) string {
	why := fmt.Sprintf("no leader is known to member %s for %s or more", c.cfg.Self.ID, d.Round(time.Second))
	var silent, empty []string
	statuses := c.askVoters()
	for _, s := range c.otherVoters() {
		if status, ok := statuses[string(s.ID)]; !ok {
			silent = append(silent, string(s.ID))
		} else if !status.HasState {
			empty = append(empty, string(s.ID))
		}
	}
	isForming := c.raft.LastIndex() == bootstrapIndex
	if isForming && len(silent) == 0 && len(empty) > 0 { // see isConfirmedVoter
		return fmt.Sprintf("%s, and no Raft log has reached %s. A new member does not vote while an address in its "+
			`--join or "retry_join" does not answer (such as an HTTP port) or belongs to another cluster; `+
			"correct that address, and restart the member", why, strings.Join(empty, ", "))
	}
	if len(silent) == 0 && len(empty) > 0 {
		return fmt.Sprintf("%s, because the voters %s run without their Raft logs; "+
			"stop them, mount their data directories, "+
			"and start them again. If those are lost permanently, run: cluster operator recover",
			why, strings.Join(empty, ", "))
	}
	if len(silent) == 0 {
		return why + ", although all voters answer; the log of each one says why none is elected"
	}
	return fmt.Sprintf("%s, and it does not find the voters %s; start them. "+
		`If they have new addresses, list a running member in "retry_join". `+
		"If a majority of the voters is lost permanently, run: cluster operator recover",
		why, strings.Join(silent, ", "))
}

// NoLeaderReason returns an explanation for operators if this member has been without a leader for a long
// time. It returns "" if there is a leader, or if it has been missing only briefly.
func (c *leader) NoLeaderReason() string {
	if why := c.noLeader.why.Load(); why != nil {
		return *why
	}
	return ""
}

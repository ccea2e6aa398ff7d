package watchdog

import (
	"context"

	"github.com/hashicorp/go-hclog"
)

// Saver makes a member shed load while its process is close to the memory limit.
type Saver struct {
	Gauge
	Member string
	Logger hclog.Logger
}

// Run monitors the memory usage until ctx ends. At each change of the level, it calls both
// functions: pauseFetches with true if the member must stop fetching copies, and recordEvent with a
// description of the change.
func (s *Saver) Run(ctx context.Context, pauseFetches func(on bool), recordEvent func(text string)) {
	s.Watch(ctx, func(l Level) {
		pauseFetches(l == Scarce)
		if l == Enough {
			used := s.Usage().String()
			s.Logger.Info("there is enough memory again", "member", s.Member, "reason", used)
			recordEvent("member " + s.Member + " has enough memory again: " + used)
			return
		}
		s.Logger.Warn("memory is short", "member", s.Member, "reason", s.why())
		recordEvent(s.why())
	})
}

// why describes which work the member refuses, and how an operator can fix that.
func (s *Saver) why() string {
	what := "refuses new calls"
	if s.Level() == Scarce {
		what += " and copies no more keys"
	}
	return "member " + s.Member + " " + what + ": " + s.Usage().String() +
		"; raise limits.memory, add members to the ring, or delete values"
}

// Shortage returns the reason to refuse a call because memory is short, or "" if there is enough.
func (s *Saver) Shortage() string {
	if s.Level() == Enough {
		return ""
	}
	return s.why()
}

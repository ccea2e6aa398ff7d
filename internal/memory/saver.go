package memory

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// Saver makes a member save memory while its process needs nearly all that it may use.
type Saver struct {
	Gauge
	Member string
	Logger hclog.Logger
}

// Run follows the memory until ctx ends. It calls save when the member has to stop fetching copies,
// and when it may continue. It calls happened with a text for each change.
func (s *Saver) Run(ctx context.Context, save func(on bool), happened func(text string)) {
	s.Watch(ctx, func(l Level) {
		save(l == Scarce)
		if l == Enough {
			used := s.Usage().String()
			s.Logger.Info("there is enough memory again", "member", s.Member, "reason", used)
			happened("member " + s.Member + " has enough memory again: " + used)
			return
		}
		s.Logger.Warn("memory is short", "member", s.Member, "reason", s.why())
		happened(s.why())
	})
}

// why describes what the member does without, and what to do about it.
func (s *Saver) why() string {
	what := "refuses new calls"
	if s.Level() == Scarce {
		what += " and copies no more keys"
	}
	return "member " + s.Member + " " + what + ": " + s.Usage().String() +
		"; raise limits.memory or GOMEMLIMIT, add members to the ring, or delete values"
}

// Overloaded returns why the member cannot take a caller's message now, or "". Deletes of values
// are taken, because they free memory. So does the work of feeds: keys keep their changes until then.
func (s *Saver) Overloaded(to core.Key, method string) string {
	if s.Level() == Enough || to.Type == kinds.KV && method == kinds.Delete || to.Type == core.FeedType || method == core.OutboxMethod {
		return ""
	}
	return s.why()
}

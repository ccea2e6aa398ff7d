package logging

import (
	"context"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// Slog returns an slog.Logger that writes to l. New unwraps it back to l, so an hclog.Logger can
// be passed through a configuration that takes an *slog.Logger.
func Slog(l hclog.Logger) *slog.Logger { return slog.New(handler{log: l}) }

// handler is an slog.Handler that writes to an hclog.Logger.
type handler struct {
	log    hclog.Logger
	prefix string // key prefix: the names of the open groups, each followed by a dot
}

func (h handler) Enabled(_ context.Context, level slog.Level) bool {
	return hclogLevel(level) >= h.log.GetLevel()
}

func (h handler) Handle(_ context.Context, r slog.Record) error {
	var args []any
	r.Attrs(func(a slog.Attr) bool { args = appendArgs(args, h.prefix, a); return true })
	h.log.Log(hclogLevel(r.Level), r.Message, args...)
	return nil
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	var args []any
	for _, a := range attrs {
		args = appendArgs(args, h.prefix, a)
	}
	return handler{h.log.With(args...), h.prefix}
}

func (h handler) WithGroup(name string) slog.Handler { return handler{h.log, h.prefix + name + "."} }

func appendArgs(args []any, prefix string, a slog.Attr) []any {
	v := a.Value.Resolve()
	if v.Kind() != slog.KindGroup {
		return append(args, prefix+a.Key, v.Any())
	}
	if a.Key != "" {
		prefix += a.Key + "."
	}
	for _, x := range v.Group() {
		args = appendArgs(args, prefix, x)
	}
	return args
}

// Package logging adapts between log/slog, which applications use, and hclog, which members use
// internally.
package logging

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// levelTrace is the level of messages that are more detailed than those of slog.LevelDebug.
const levelTrace = slog.LevelDebug - 4

// nameKey is the slog attribute that carries the hclog logger's name.
const nameKey = "logger"

// New returns a logger that writes to l, or nowhere if l is nil. l decides which levels are logged.
func New(l *slog.Logger) hclog.Logger {
	if l == nil {
		return hclog.NewNullLogger()
	}
	if h, ok := l.Handler().(handler); ok {
		return h.log
	}
	return logger{to: l.Handler()}
}

// logger is an hclog.Logger that writes to a handler of package slog.
type logger struct {
	to   slog.Handler
	name string
	args []any // added by With; already applied to the handler
}

func slogLevel(l hclog.Level) slog.Level {
	switch l {
	case hclog.Trace:
		return levelTrace
	case hclog.Debug:
		return slog.LevelDebug
	case hclog.Warn:
		return slog.LevelWarn
	case hclog.Error:
		return slog.LevelError
	}
	return slog.LevelInfo
}

func hclogLevel(l slog.Level) hclog.Level {
	for _, x := range []hclog.Level{hclog.Error, hclog.Warn, hclog.Info, hclog.Debug} {
		if l >= slogLevel(x) {
			return x
		}
	}
	return hclog.Trace
}

func (l logger) enabled(level hclog.Level) bool {
	return l.to.Enabled(context.Background(), slogLevel(level))
}

// write passes a log line to the slog handler. The logging methods must call it directly, because
// it skips a fixed number of stack frames to find the source line.
func (l logger) write(level hclog.Level, msg string, args []any) {
	if !l.enabled(level) {
		return
	}
	r := slog.NewRecord(time.Now(), slogLevel(level), msg, caller())
	if l.name != "" {
		r.AddAttrs(slog.String(nameKey, l.name))
	}
	r.Add(formatArgs(args)...)
	l.to.Handle(context.Background(), r) // a logging error cannot be logged
}

// caller returns the program counter of the call to the logging method.
func caller() uintptr {
	var at [6]uintptr
	for _, pc := range at[:runtime.Callers(4, at[:])] {
		if f := runtime.FuncForPC(pc - 1); f != nil && !strings.Contains(f.Name(), "logging.sampledLogger.") {
			return pc
		}
	}
	return 0
}

// formatArgs returns args with each hclog.Format value, which slog cannot render, formatted as a
// string.
func formatArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			a = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
		out[i] = a
	}
	return out
}

func (l logger) Log(level hclog.Level, msg string, args ...any) { l.write(level, msg, args) }
func (l logger) Trace(msg string, args ...any)                  { l.write(hclog.Trace, msg, args) }
func (l logger) Debug(msg string, args ...any)                  { l.write(hclog.Debug, msg, args) }
func (l logger) Info(msg string, args ...any)                   { l.write(hclog.Info, msg, args) }
func (l logger) Warn(msg string, args ...any)                   { l.write(hclog.Warn, msg, args) }
func (l logger) Error(msg string, args ...any)                  { l.write(hclog.Error, msg, args) }

func (l logger) IsTrace() bool { return l.enabled(hclog.Trace) }
func (l logger) IsDebug() bool { return l.enabled(hclog.Debug) }
func (l logger) IsInfo() bool  { return l.enabled(hclog.Info) }
func (l logger) IsWarn() bool  { return l.enabled(hclog.Warn) }
func (l logger) IsError() bool { return l.enabled(hclog.Error) }

func (l logger) ImpliedArgs() []any { return l.args }

func (l logger) With(args ...any) hclog.Logger {
	to := slog.New(l.to).With(formatArgs(args)...).Handler()
	return logger{to, l.name, append(l.args[:len(l.args):len(l.args)], args...)}
}

func (l logger) Name() string { return l.name }

func (l logger) Named(name string) hclog.Logger {
	if l.name != "" {
		name = l.name + "." + name
	}
	return l.ResetNamed(name)
}

func (l logger) ResetNamed(name string) hclog.Logger { return logger{l.to, name, l.args} }

// SetLevel does nothing, because the application's handler decides what it logs.
func (l logger) SetLevel(hclog.Level) {}

func (l logger) GetLevel() hclog.Level {
	for level := hclog.Trace; level < hclog.Off; level++ {
		if l.enabled(level) {
			return level
		}
	}
	return hclog.Off
}

func (l logger) StandardLogger(o *hclog.StandardLoggerOptions) *log.Logger {
	level := hclog.Info
	if o != nil && o.ForceLevel != hclog.NoLevel {
		level = o.ForceLevel
	}
	return slog.NewLogLogger(l.to, slogLevel(level))
}

func (l logger) StandardWriter(o *hclog.StandardLoggerOptions) io.Writer {
	return l.StandardLogger(o).Writer()
}

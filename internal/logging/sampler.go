package logging

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// Sampled returns a logger that rate-limits repeated warnings and errors. A member that is down or
// a misbehaving peer can cause the same line several times a second for days. Two lines count as
// the same if they are about the same member, peer or key and differ only in numbers. Suppressed
// lines are logged at debug level. The next line that passes reports their count as "repeated".
func Sampled(l hclog.Logger) hclog.Logger { return sampledLogger{l, newSampler()} }

type sampledLogger struct {
	hclog.Logger
	sampler *sampler
}

func (l sampledLogger) Log(level hclog.Level, msg string, args ...any) {
	if level >= hclog.Warn {
		text, subject := limiterKey(slices.Concat(l.ImpliedArgs(), formatArgs(args)))
		suppressed, ok := l.sampler.allow(l.Name()+msg+text, subject, time.Now())
		if !ok {
			level = hclog.Debug
		} else if suppressed > 0 {
			args = append(args[:len(args):len(args)], "repeated", suppressed)
		}
	}
	l.Logger.Log(level, msg, args...)
}

// subjects are the log keys that identify what a line is about. The last two are used by
// hashicorp/raft.
var subjects = []string{"member", "peer", "key", "server-id", "candidate"}

// limiterKey derives from a log line's key/value pairs the key under which its repeats are
// rate-limited. The result subject has the values that say what the line is about, such as a
// member. The result text has the others, without digits and durations.
func limiterKey(pairs []any) (text, subject string) {
	for i := 0; i+1 < len(pairs); i += 2 {
		value := fmt.Sprint(pairs[i+1])
		if slices.Contains(subjects, fmt.Sprint(pairs[i])) {
			if host, _, err := net.SplitHostPort(value); err == nil {
				value = host // each connection of a peer may have another port
			}
			subject += " " + value
		} else if _, ok := pairs[i+1].(time.Duration); !ok && pairs[i] != "stack" { // units and addresses vary
			text += " " + strings.Map(withoutDigits, value)
		}
	}
	return text, subject
}

func withoutDigits(c rune) rune {
	if unicode.IsDigit(c) {
		return -1
	}
	return c
}

func (l sampledLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l sampledLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l sampledLogger) With(args ...any) hclog.Logger {
	return sampledLogger{l.Logger.With(args...), l.sampler}
}

func (l sampledLogger) Named(name string) hclog.Logger {
	return sampledLogger{l.Logger.Named(name), l.sampler}
}

func (l sampledLogger) ResetNamed(name string) hclog.Logger {
	return sampledLogger{l.Logger.ResetNamed(name), l.sampler}
}

// These constants rate-limit repeated log lines. Each distinct line may be logged 5 times in a
// burst, and then once per interval.
const (
	burst    = 5
	interval = 10 * time.Minute
)

// maxLines is the maximum number of distinct lines that get their own rate limiter. It bounds
// memory, because peers can cause lines with arbitrary text. Beyond maxLines, new lines with the
// same text share a limiter regardless of their subject. Beyond 2*maxLines, all new lines share
// one.
const maxLines = 200

// sampler holds a rate limiter for each recently logged line.
type sampler struct {
	mu       sync.Mutex
	lines    map[string]*line
	overflow *line // for all lines beyond 2*maxLines
}

func newSampler() *sampler { return &sampler{lines: map[string]*line{}, overflow: newLine()} }

type line struct {
	limiter    *rate.Limiter
	suppressed int // lines suppressed since the last one that passed
}

func newLine() *line { return &line{limiter: rate.NewLimiter(rate.Every(interval), burst)} }

// allow reports whether a line may be logged now, and how many repeats were suppressed before it.
func (r *sampler) allow(text, subject string, now time.Time) (suppressed int, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.line(text+"\n"+subject, maxLines, now)
	if l == nil {
		l = r.line(text, 2*maxLines, now)
	}
	if l == nil {
		l = r.overflow
	}
	if !l.limiter.AllowN(now, 1) {
		l.suppressed++
		return 0, false
	}
	suppressed, l.suppressed = l.suppressed, 0
	return suppressed, true
}

// line returns the rate limiter for the log line with the given name, and creates it if necessary.
// It returns nil if the table is still at its limit after idle limiters were evicted.
func (r *sampler) line(name string, limit int, now time.Time) *line {
	if l := r.lines[name]; l != nil {
		return l
	}
	if len(r.lines) >= limit {
		maps.DeleteFunc(r.lines, func(_ string, l *line) bool { return l.limiter.TokensAt(now) >= burst })
	}
	if len(r.lines) >= limit {
		return nil
	}
	l := newLine()
	r.lines[name] = l
	return l
}

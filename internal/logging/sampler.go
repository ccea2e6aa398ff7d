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

// Sampled returns a logger that limits how often warnings and errors repeat. A member that is down,
// or a peer that is wrong, can cause the same line several times a second for days. Lines count as
// the same if only their numbers differ, and if they are about the same member, peer or key. Those
// left out are logged at the level debug, and the next one at its own level has their number.
func Sampled(l hclog.Logger) hclog.Logger { return sampledLogger{l, newSampler()} }

type sampledLogger struct {
	hclog.Logger
	sampler *sampler
}

func (l sampledLogger) Log(level hclog.Level, msg string, args ...any) {
	if level >= hclog.Warn {
		text, subject := parts(slices.Concat(l.ImpliedArgs(), plain(args)))
		left, ok := l.sampler.pass(l.Name()+msg+text, subject, time.Now())
		if !ok {
			level = hclog.Debug
		} else if left > 0 {
			args = append(args[:len(args):len(args)], "repeated", left)
		}
	}
	l.Logger.Log(level, msg, args...)
}

// subjects are the keys of the pairs that name what a line is about. The last two are those of
// hashicorp/raft.
var subjects = []string{"member", "peer", "key", "server-id", "candidate"}

// parts returns the text of a line's pairs without numbers, and separately what the line is about.
func parts(pairs []any) (text, subject string) {
	for i := 0; i+1 < len(pairs); i += 2 {
		value := fmt.Sprint(pairs[i+1])
		if slices.Contains(subjects, fmt.Sprint(pairs[i])) {
			if host, _, err := net.SplitHostPort(value); err == nil {
				value = host // each connection of a peer may have another port
			}
			subject += " " + value
		} else if _, ok := pairs[i+1].(time.Duration); !ok { // the unit may be another one in each line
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

// A line is logged burst times, and after that once in each interval.
const (
	burst    = 5
	interval = 10 * time.Minute
)

// maxLines is how many different lines are told apart. Others can cause lines with any text, so
// beyond that number new lines with the same text share a limit, whatever they are about. Beyond
// twice that number all new lines share one.
const maxLines = 200

// sampler counts the lines that were logged lately.
type sampler struct {
	mu       sync.Mutex
	lines    map[string]*line
	overflow *line // for all lines beyond 2*maxLines
}

func newSampler() *sampler { return &sampler{lines: map[string]*line{}, overflow: newLine()} }

type line struct {
	limiter *rate.Limiter
	left    int // how many were left out since the last one
}

func newLine() *line { return &line{limiter: rate.NewLimiter(rate.Every(interval), burst)} }

// pass reports whether a line may be logged now, and how many were left out before it.
func (r *sampler) pass(text, subject string, now time.Time) (left int, ok bool) {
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
		l.left++
		return 0, false
	}
	left, l.left = l.left, 0
	return left, true
}

// line returns the line with a name, or nil if it is new and there are already as many as allowed.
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

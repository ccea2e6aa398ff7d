package logging

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/test/testenv"
)

// However often a warning or an error is repeated, the log gets a few lines an hour. It gets every
// other line, and the number of those left out.
func TestRepeatedLinesAreSampled(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var text bytes.Buffer
		l := Sampled(New(slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{AddSource: true})))).Named("raft")
		for i := range 24 * 3600 {
			l.With("member", "a").Error("no heartbeat", "peer", "b", "pause", time.Duration(i),
				"error", fmt.Errorf("read 10.0.0.1:%d: i/o timeout", i))
			if i%3600 == 0 {
				l.Log(hclog.Warn, "certificate expires", "hours", hclog.Fmt("%d", 24-i/3600))
				l.Info("read again")
			}
			time.Sleep(time.Second)
		}
		l.Error("no heartbeat", "peer", "c", "error", errors.New("refused"))
		counts := map[string]int{"peer=b": 5 + 24*6 - 1, "repeated=599": 24*6 - 2, "expires": 24, "read again": 24,
			"peer=c": 1, "sampler_test.go": strings.Count(text.String(), "\n")}
		for words, want := range counts {
			if got := strings.Count(text.String(), words); got < want-1 || got > want+1 {
				t.Errorf("%d lines with %q, not about %d", got, words, want)
			}
		}
	})
}

// Each member, peer and key has its own limit, also if their names differ only in a number.
func TestSamplerAboutOthers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		for _, c := range []struct {
			key           string
			first, second any
			same          bool
		}{
			{"member", "m1", "m2", false},
			{"peer", "10.0.0.1:8621", "10.0.0.2:8621", false},
			{"peer", "10.0.0.1:50001", "10.0.0.1:50002", true}, // two connections of one peer
			{"key", "kv/#17", "kv/#18", false},
			{"attempt", 1, 2, true},
		} {
			for _, with := range []bool{false, true} {
				var text bytes.Buffer
				l := Sampled(New(slog.New(slog.NewTextHandler(&text, nil))))
				warn := func(value any) {
					if with {
						l.With(c.key, value).Warn("slow")
					} else {
						l.Warn("slow", c.key, value)
					}
				}
				for range 2 * burst {
					warn(c.first)
				}
				text.Reset()
				warn(c.second)
				if held := text.Len() == 0; held != c.same {
					t.Errorf("after many lines with %s=%v, that with %v is held back: %t", c.key, c.first, c.second, held)
				}
			}
		}
	})
}

// Lines whose text others choose do not grow the log or the memory without limit. Lines about many
// keys do not hold back a line with another text.
func TestSamplerOfAnyText(t *testing.T) {
	r, passed := newSampler(), 0
	now := time.Now()
	many := func(line func(x string) (text, subject string)) {
		for i := range 10 * maxLines {
			text, subject := line(fmt.Sprint(i))
			if _, ok := r.allow(text, subject, now); ok {
				passed++
			}
		}
	}
	many(func(x string) (string, string) { return "call failed", x })
	if _, ok := r.allow("certificate expires", "", now); !ok || passed > maxLines+burst {
		t.Errorf("%d lines about keys have passed; one with another text passes: %t", passed, ok)
	}
	many(func(x string) (string, string) { return x, "" })
	if len(r.lines) > 2*maxLines || passed > 2*maxLines+3*burst {
		t.Errorf("%d lines have passed, and %d are known", passed, len(r.lines))
	}
	if _, ok := r.allow("new", "", now.Add(24*time.Hour)); !ok || len(r.lines) > 2 {
		t.Errorf("a day later, a new line passes: %t, and %d are known", ok, len(r.lines))
	}
}

// The stacks of one panic differ in their addresses, and still count as the same line.
func TestSamplerIgnoresStacks(t *testing.T) {
	first, _ := limiterKey([]any{"error", "boom", "stack", "f(0xc0a)"})
	if second, _ := limiterKey([]any{"error", "boom", "stack", "f(0xc0b)"}); first != second {
		t.Errorf("got the lines %q and %q, want them equal", first, second)
	}
}

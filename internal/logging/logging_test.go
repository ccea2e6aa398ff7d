package logging

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// TestNew checks that an slog.Logger gets the level, the name and the pairs of each message, and the
// place in the code.
func TestNew(t *testing.T) {
	var text bytes.Buffer
	h := slog.NewTextHandler(&text,
		&slog.HandlerOptions{Level: levelTrace, AddSource: true, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			switch a.Key {
			case slog.TimeKey:
				return slog.Attr{}
			case slog.SourceKey:
				file := a.Value.Any().(*slog.Source).File
				return slog.String(a.Key, file[strings.LastIndex(file, "/")+1:])
			}
			return a
		}})
	l := New(slog.New(h)).Named("member").Named("raft").With("peer", "b")
	for _, c := range []struct {
		log  func(string, ...any)
		want string
	}{{l.Trace, "DEBUG-4"}, {l.Debug, "DEBUG"}, {l.Info, "INFO"}, {l.Warn, "WARN"}, {l.Error, "ERROR"}} {
		text.Reset()
		c.log("lost it", "term", 7, "done", hclog.Fmt("%d%%", 50))
		want := "level=" + c.want + ` source=logging_test.go msg="lost it" peer=b logger=member.raft term=7 done=50%` + "\n"
		if text.String() != want {
			t.Errorf("got %swant %s", text.String(), want)
		}
	}
	text.Reset()
	l.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn}).Print("old")
	if !strings.Contains(text.String(), "level=WARN") || !strings.Contains(text.String(), "msg=old") {
		t.Error(text.String())
	}
}

// TestLevels checks that the handler decides what is logged.
func TestLevels(t *testing.T) {
	for _, level := range []hclog.Level{hclog.Trace, hclog.Debug, hclog.Info, hclog.Warn, hclog.Error} {
		l := New(slog.New(slog.NewTextHandler(new(bytes.Buffer), &slog.HandlerOptions{Level: slogLevel(level)})))
		if l.GetLevel() != level || l.IsTrace() != (level == hclog.Trace) || l.IsWarn() != (level <= hclog.Warn) || !l.IsError() {
			t.Errorf("%s: %s", level, l.GetLevel())
		}
	}
	if l := New(nil); l.IsError() {
		t.Error("without a logger something is logged")
	}
}

// TestSlog passes an hclog.Logger through an slog.Logger, and writes to that one too.
func TestSlog(t *testing.T) {
	var text bytes.Buffer
	h := hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: &text, DisableTime: true})
	s := Slog(h)
	if New(s) != h {
		t.Error("the logger is not the same any more")
	}
	s.With("member", "a").WithGroup("key").Warn("slow", "type", "kv", slog.Group("at", "version", 3))
	if want := "[WARN]  slow: member=a key.type=kv key.at.version=3\n"; text.String() != want {
		t.Errorf("got %swant %s", text.String(), want)
	}
	if s.Enabled(context.Background(), levelTrace) || !s.Enabled(context.Background(), slog.LevelDebug) {
		t.Error("the levels differ")
	}
}

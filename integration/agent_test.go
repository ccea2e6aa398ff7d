package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/process"
	"chainmail/internal/testenv"
)

// On SIGHUP a member reloads the log level and the transfer limits from its configuration. It
// ignores an invalid configuration.
func TestReload(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startCluster(t, 1, process.Settings{})
	m := c.members[0]
	s := c.set
	s.Expect = 1
	s.Extra = "log_level = \"debug\"\ntransfer {\n  rate_limit = \"7MiB\"\n}\n"
	c.must(m.Configure(s))
	c.must(m.Signal(syscall.SIGHUP))
	c.awaitPlacement("the new limit", func(p *membership.Placement) bool { return p.Limits.Rate == 7<<20 })
	c.until("the level is set", func(context.Context) (bool, string) {
		return strings.Contains(m.Tail(100), "log_level=debug"), m.Tail(3)
	})
	s.Extra = "transfer {\n  rate_limit = \"fast\"\n}\n"
	c.must(m.Configure(s))
	c.must(m.Signal(syscall.SIGHUP))
	c.until("the wrong one is refused", func(context.Context) (bool, string) {
		return strings.Contains(m.Tail(100), "configuration is not taken"), m.Tail(3)
	})
	if p := c.placement(); p.Limits.Rate != 7<<20 {
		t.Errorf("limits are %+v", p.Limits)
	}
}

// With a token file, requests without a valid token are refused, and read tokens cannot change
// anything.
func TestTokens(t *testing.T) {
	testenv.SkipIfShort(t)
	c := startCluster(t, 1, process.Settings{})
	m := c.members[0]
	file := filepath.Join(t.TempDir(), "tokens")
	c.must(os.WriteFile(file, []byte("# rights\nread aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\noperate bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb\n"), 0o600))
	c.must(m.Kill())
	s := c.set
	s.Expect = 1
	s.Extra = fmt.Sprintf("acl {\n  token_file = %q\n}\n", file)
	c.must(m.Configure(s))
	c.must(m.Start())
	const reader, operator = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
	c.until("it answers", func(context.Context) (bool, string) {
		_, talk, code := run(t, c, "status", "--token", reader)
		return code == 0 || code == exitUnhealthy, talk
	})
	expect(t, c, 1, "unauthorized", "members")
	expect(t, c, 1, "unauthorized", "members", "--token", "wrong")
	expect(t, c, 0, "m1", "members", "--token", reader)
	expect(t, c, 1, "forbidden", "limits", "--rate", "1MiB", "--token", reader)
	expect(t, c, 0, "1MiB", "limits", "--rate", "1MiB", "--token", operator)
	t.Setenv("CLUSTER_TOKEN", operator)
	expect(t, c, 0, "m1", "members")
	c.must(m.Kill())
	c.must(os.WriteFile(file, []byte("operate short\n"), 0o600))
	c.must(m.Start())
	if err := m.Wait(waitContext(t)); err == nil || !strings.Contains(err.Error(), "at least 32 characters") {
		t.Errorf("a short token: %v", err)
	}
}

const exitUnhealthy = 4

package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/api"
	"chainmail/server/internal/agent"
)

// Only members with a key of the agent's cluster_key_file can join the agent.
func TestClusterKeyFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cluster.key")
	next, now := strings.Repeat("n", 32), strings.Repeat("k", 32)
	if err := os.WriteFile(file, []byte("# the next key, then the present one\n"+next+"\n\n"+now+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	addr, log := agentOf(t, "cluster_key_file = \""+file+"\"")
	if code, out := ask(t, "--http-addr", addr, "status", "--wait-ready", "--timeout", "1m"); code != exitOK {
		t.Fatal(out)
	}
	cluster := log.wait(t, `member is running.* cluster=(\S+)`)[1]
	for _, c := range []struct {
		id    string
		keys  [][]byte
		joins bool
	}{{"b", nil, false}, {"c", [][]byte{[]byte(strings.Repeat("x", 32))}, false}, {"d", [][]byte{[]byte(now), []byte(next)}, true}} {
		n, err := chainmail.Start(t.Context(), chainmail.Config{NodeID: c.id, BindAddr: "127.0.0.1:0", ClusterKeys: c.keys,
			Store: chainmail.StoreMemory})
		if err != nil {
			t.Fatal(err)
		}
		wait := time.Minute
		if !c.joins {
			wait = time.Second
		}
		ctx, done := context.WithTimeout(t.Context(), wait)
		err = coordinator.Of(n).Join(ctx, []string{cluster})
		for c.joins && err != nil && ctx.Err() == nil { // a busy member may answer too late
			err = coordinator.Of(n).Join(ctx, []string{cluster})
		}
		if (err == nil) != c.joins {
			t.Errorf("%s joins: %v", c.id, err)
		}
		done()
		n.Close()
	}
}

// The printed line allows the token in the new file.
func TestCreateToken(t *testing.T) {
	file := filepath.Join(t.TempDir(), "my.token")
	got, err := agent.ParseGrant(command(t, "token", file, "operate"))
	token, _ := os.ReadFile(file)
	want := api.Grant{Token: api.HashToken(strings.TrimSpace(string(token))), Right: api.Operate}
	if err != nil || got != want {
		t.Errorf("%x, %v, want %x", got, err, want)
	}
	for _, args := range [][]string{{file + "2", "write"}, {file + "2", "ask", "kv"}, {file, "operate"}} {
		if code, out := ask(t, append([]string{"token"}, args...)...); code == exitOK {
			t.Errorf("%q: %s", args, out)
		}
	}
}

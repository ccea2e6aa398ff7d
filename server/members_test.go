package server

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
)

// When join returns, every member can plan a change that adds the new one.
func TestJoinedMemberCanBeAdded(t *testing.T) {
	start := func(id string, edit func(*chainmail.Config)) (n *chainmail.Node, url string) {
		cfg := chainmail.Config{NodeID: id, BindAddr: "127.0.0.1:0", Replicas: 1, Store: chainmail.StoreMemory,
			Raft: chainmail.Raft{Heartbeat: 300 * time.Millisecond}}
		edit(&cfg)
		n, err := chainmail.Start(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		s := api.NewServer(n, api.Options{})
		h := httptest.NewServer(s)
		t.Cleanup(func() { s.Close(); h.Close(); n.Close() })
		return n, h.URL
	}
	first, leader := start("a", func(c *chainmail.Config) { c.BootstrapExpect = 1 })
	_, standby := start("b", func(c *chainmail.Config) { c.RetryJoin = []string{first.Addr()} })
	for _, url := range []string{leader, standby} {
		command(t, "status", "--wait-ready", "--timeout", "1m", "--http-addr", url)
	}
	_, joining := start("c", func(*chainmail.Config) {})
	const add = "cluster change apply --add c"
	if code, out := ask(t, "join", first.Addr(), "--timeout", "1m", "--http-addr", joining); code != exitOK || !strings.Contains(out, add) {
		t.Fatalf("join: code %d, %s; want %q", code, out, add)
	}
	for _, url := range []string{standby, leader} {
		command(t, "change", "plan", "--add", "c", "--http-addr", url)
	}
}

// The table shows that a running member does not reach another running one. A broken link to a dead
// member is not shown.
func TestMembersTableShowsBrokenLinks(t *testing.T) {
	member := func(id string, down bool, broken ...[2]string) admin.MemberStatus {
		return admin.MemberStatus{Member: membership.Member{ID: id, Down: down}, Reachable: !down, BrokenLinks: broken}
	}
	dead := [2]string{"a", "d"}
	broken := [2]string{"b", "c"}
	var out strings.Builder
	membersTable(&out, []admin.MemberStatus{member("a", false, dead, broken), member("b", false, broken),
		member("c", false, broken), member("d", true)}, false)
	var got []string
	for _, l := range strings.Split(strings.TrimSpace(out.String()), "\n")[1:] {
		got = append(got, strings.Split(l, "\t")[4])
	}
	if got, want := strings.Join(got, "; "), "up; no link to c; no link to b; down"; got != want {
		t.Errorf("health: %s, not %s", got, want)
	}
}

func TestStatusOfProgramWithoutVersion(t *testing.T) {
	var b strings.Builder
	statusTable(&b, api.Status{Member: "a"})
	if want := "asked\ta (program -)\n"; !strings.Contains(b.String(), want) {
		t.Errorf("status lacks %q:\n%s", want, b.String())
	}
}

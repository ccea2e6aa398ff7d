package server

import (
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/api"
)

// An empty member refuses Raft's RPCs while a seed is silent, because a cluster might be there.
func TestSilentSeedIsNamedAsCause(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		a.serve("http", "")
		wrongSeed := func(c *chainmail.Config) { c.RetryJoin = []string{"http:1"} }
		a.start("n1", nil)
		second := a.start("n2", wrongSeed)
		a.expect("n1", "bootstrap --voter n1=n1:1,n2=n2:1", exitGaveUp, "no Raft log has reached n2", "--join")
		second.Close()
		a.start("n2", nil)
		a.expect("n1", "status --wait-ready", exitUnhealthy, "too few")

		a.start("n3", wrongSeed)
		out := a.expect("n3", "join n1:1", exitGaveUp, "http:1", "restart this member")
		if strings.Contains(out, "snapshot") {
			t.Error("got advice to restore a snapshot, want none")
		}
	})
}

func TestChangeLeavesOutUnregisteredFounder(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		first := coordinator.Of(a.start("n1", nil))
		a.start("n2", nil)
		third := a.start("n3", nil)
		a.net.Delay("n1", "n3", 50*time.Millisecond) // n3 stops before it can register
		voters := map[string]string{"n1": "n1:1", "n2": "n2:1", "n3": "n3:1"}
		if err := first.Bootstrap(t.Context(), voters, false); err != nil {
			t.Fatal(err)
		}
		third.Close()
		a.expect("n1", "status --wait-ready --timeout 5s", exitGaveUp, "n3 to register")
		a.expect("n1", "change apply --remove n9 --yes --detach", exitUnhealthy)
		a.expect("n1", "change apply --remove n3 --yes --detach", exitOK)
		a.expect("n1", "kv put k v", exitOK)
	})
}

func TestMistakesAroundBootstrapNameTheirRemedy(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		a.start("n1", nil)
		a.start("n2", nil)
		a.serve("http", "HTTP/1.1 400 Bad Request\r\n\r\n")
		a.serve("silent", "")
		a.expect("n1", "kv get k", exitUnhealthy, api.NoClusterHint)
		a.expect("n1", "join http:1", exitFailed, "bad-request", "not its HTTP port")
		a.expect("n1", "join silent:1 --timeout 1s", exitNoLeader, "not its HTTP port")
		a.expect("n1", "bootstrap --voter n1=n1:1", exitOK)
		a.expect("n1", "bootstrap --voter n1=n1:1", exitConflict, "Next:  cluster status")
		a.expect("n1", "join n2:1", exitConflict, "Next:  cluster status")
		const both = "bootstrap --timeout 2s --voter n1=n1:1,n2=n2:1"
		a.expect("n2", both, exitConflict, "Next:  cluster join ADDR\n")
		a.expect("n2", both+" --if-needed", exitGaveUp, "exists already", "Next:  cluster join ADDR\n")
	})
}

package coordinator

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/internal/test/testenv"
)

// TestStrayFailures checks that late failures of old heartbeats are ignored. Heartbeats to a member
// that hung may fail after it was removed, or after the leader has changed. They say nothing about
// a member that has taken its place.
func TestStrayFailures(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h := health{silent: map[string]time.Time{}, ended: map[string]time.Time{}, stale: map[string]int{}}
		before := time.Now()
		failed := func(contact time.Time) {
			h.observe(raft.Observation{Data: raft.FailedHeartbeatObservation{PeerID: "d", LastContact: contact}})
			time.Sleep(time.Second)
		}
		peer := func(removed bool) {
			time.Sleep(time.Second)
			h.observe(raft.Observation{Data: raft.PeerObservation{Peer: raft.Server{ID: "d"}, Removed: removed}})
			time.Sleep(time.Second)
		}
		down := func(want bool, when string) {
			t.Helper()
			if h.down("d", time.Millisecond) != want {
				t.Errorf("down is %t %s", !want, when)
			}
		}
		failed(before)
		down(true, "when it is silent")
		peer(true)
		down(false, "when it was removed")
		failed(before)
		down(false, "after a heartbeat from before the removal has failed")
		peer(false)
		failed(before)
		down(false, "after such a one has failed when it is a peer again")
		failed(time.Now().Add(-time.Second))
		down(true, "after one of those that are sent now has failed")
		h.noteLeadershipLost()
		h.reset()
		time.Sleep(time.Second)
		failed(before)
		down(false, "after one of the last lead has failed")
		failed(before)
		failed(before)
		down(true, "when they go on failing, whatever was heard last")
	})
}

// changingPeers knows one dead member. After some calls, it turns from sure to unsure, or back.
type changingPeers struct {
	Peers
	sure      bool
	callsLeft int
}

func (p *changingPeers) isSure() bool {
	p.callsLeft--
	if p.callsLeft == -1 {
		p.sure = !p.sure
	}
	return p.sure
}

func (p *changingPeers) UnreachableByAll(string) (time.Time, bool) { return time.Time{}, p.isSure() }
func (p *changingPeers) Reached(string) (time.Time, bool)          { return time.Time{}, false }
func (p *changingPeers) Unknown(string) bool                       { return !p.isSure() }

// TestDeadMemberNeverAnswers changes what Config.Peers knows between any two calls. A dead member
// that was marked up by mistake would never be removed.
func TestDeadMemberNeverAnswers(t *testing.T) {
	for _, sure := range []bool{true, false} {
		for calls := range 5 {
			h := health{c: &local{cfg: Config{Peers: &changingPeers{sure: sure, callsLeft: calls}}}}
			if h.answers("d") {
				t.Errorf("it answers if sure turns from %t after %d calls", sure, calls)
			}
		}
	}
}

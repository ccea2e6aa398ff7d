package member

import (
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/detector"
	"chainmail/transport"
)

// admitAll accepts all connections, also while the member has no placement.
type admitAll struct{ *handler }

func (admitAll) Admit(transport.Identity, transport.Class) error { return nil }

// heartbeatLog counts the heartbeats that members send, and collects the reports that they receive.
type heartbeatLog struct {
	transport.HeartbeatHandler
	sent     *atomic.Int32
	received chan []byte
}

func (l heartbeatLog) OnLanesChecked(string, bool)         {}
func (l heartbeatLog) OnSend(string)                       { l.sent.Add(1) }
func (l heartbeatLog) OnHeartbeat(_ string, report []byte) { l.received <- slices.Clone(report) }

// TestChangedReportIsSentAtOnce checks that a member sends its report as soon as that changes, even
// if its own view of the cluster stays the same. Otherwise members would disagree about the owners
// of keys until the next heartbeat.
func TestChangedReportIsSentAtOnce(t *testing.T) {
	addresses := map[string]string{}
	sent, received := new(atomic.Int32), make(chan []byte, 16)
	connect := func(id string) *reachability {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addresses[id] = l.Addr().String()
		k := newClusterView(&env{Config: Config{ID: id, ClusterID: "c", Incarnation: 7, Starts: []uint64{8},
			DownAfter: time.Hour, Logger: hclog.NewNullLogger()}})
		k.addresses.Store(&addresses)
		r := newReachability(k)
		k.Transport, err = transport.New(transport.Config{Listener: l, Identity: k.Identity, Resolve: k.resolve,
			Handler: admitAll{&handler{sender: &sender{clusterView: k}}}, Beat: time.Hour,
			HeartbeatHandler: heartbeatLog{r, sent, received}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { k.Transport.Close() })
		return r
	}
	await := func(what string, stalled bool) {
		t.Helper()
		for timeout := time.After(patience); ; {
			select {
			case b := <-received:
				report, err := detector.Parse(b)
				if err != nil {
					t.Fatal(err)
				}
				if report.Hangs == stalled {
					return
				}
			case <-timeout:
				t.Fatalf("m2 has not received %s", what)
			}
		}
	}

	m1 := connect("m1")
	connect("m2")
	m1.Transport.Watch([]string{"m2"})
	await("the first heartbeat", false)
	m1.setStalled(true)
	await("the report that m1 is stalled", true)
	m1.setStalled(false)
	await("the report that m1 has recovered", false)
	if n := sent.Load(); n != 1 {
		t.Errorf("m1 needed %d heartbeats to send its reports, want 1", n)
	}
}

package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
)

const syncTime = time.Second

// slowSync is a store whose syncs take syncTime, one after the other. It records its writes, and the
// messages that have waited for them, by the number of their puts.
type slowSync struct {
	*memory
	failure error

	mu     sync.Mutex
	events []string
}

func (s *slowSync) record(event string, puts int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = append(s.events, fmt.Sprint(event, " ", puts))
}

func (s *slowSync) takeEvents() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	events := s.events
	s.events = nil
	return events
}

func (s *slowSync) Begin(_ context.Context, puts []protocol.Put, _ *protocol.Placement) (func() error, error) {
	n := len(puts)
	if n == 0 { // the first placement
		return func() error { return nil }, nil
	}
	s.record("begin", n)
	return func() error {
		time.Sleep(syncTime)
		s.record("synced", n)
		return s.failure
	}, nil
}

// A large batch begins during the previous sync, and a small one waits and grows. Each message leaves after its
// own records and all earlier ones are durable, and none does after a failure.
func TestBatchesOverlapInOrder(t *testing.T) {
	const large = minOverlapPuts
	for _, x := range []struct {
		name    string
		batches []int
		failure error
		want    string
	}{
		{"small", []int{1, 2, 3}, nil, "[begin 1 synced 1 sent 1 begin 5 synced 5 sent 2 sent 3]"},
		{"large", []int{1, large}, nil, "[begin 1 begin 128 synced 1 sent 1 synced 128 sent 128]"},
		{"at most two", []int{1, large, large + 1}, nil,
			"[begin 1 begin 128 synced 1 sent 1 begin 129 synced 128 sent 128 synced 129 sent 129]"},
		{"only a message", []int{1, large, 0}, nil, "[begin 1 begin 128 synced 1 sent 1 synced 128 sent 128 sent 0]"},
		{"failure", []int{1, large}, errors.New("disk is gone"), "[begin 1 begin 128 synced 1]"},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			s := &slowSync{memory: newMemory(0), failure: x.failure}
			e := startProbe(t, func(string) error { return nil }, func(c *Config) {
				c.Store = s
				c.Cluster.(*cluster).send = func(ms []protocol.Message, _ protocol.Time, _ bool) {
					for _, m := range ms {
						s.record("sent", int(m.Body.(*protocol.Accepted).Op))
					}
				}
			})
			time.Sleep(10 * syncTime) // the cores have stored their marks
			s.takeEvents()
			for _, puts := range x.batches {
				var d durable
				d.add(&core.Persist{Puts: slices.Repeat([]protocol.Put{{}}, puts)})
				d.add(&core.Send{Msg: protocol.Message{To: "b", Body: &protocol.Accepted{Op: uint64(puts)}}})
				e.commits.take(&d)
				synctest.Wait()
			}
			time.Sleep(10 * syncTime)
			if got := fmt.Sprint(s.takeEvents()); got != x.want {
				t.Errorf("%s: got %s, want %s", x.name, got, x.want)
			}
		})
	}
}

package agent

import (
	"fmt"
	"testing"

	raftmetrics "github.com/hashicorp/go-metrics/compat"

	"chainmail/coordinator/membership"
)

func TestRaftSeriesEndWithTheirPeer(t *testing.T) {
	s := newRaftSink()
	s.SetGauge([]string{"raft", "peers"}, 3)
	s.AddSampleWithLabels([]string{"raft", "commitTime"}, 1, nil)
	for i := range 50 {
		labels := []raftmetrics.Label{{Name: "peer_id", Value: fmt.Sprint("m", i)}}
		s.AddSampleWithLabels([]string{"raft", "heartbeat"}, 1, labels)
		s.IncrCounterWithLabels([]string{"raft", "logs"}, 1, labels)
	}
	check := func(want int) {
		t.Helper()
		families, err := s.Gather()
		got := 0
		for _, f := range families {
			got += len(f.Metric)
		}
		if got != want || err != nil {
			t.Errorf("got %d series and the error %v, want %d", got, err, want)
		}
	}
	check(2 + 2*50)
	s.prune(&membership.Placement{Members: []membership.Member{{ID: "m7"}}})
	check(2 + 2)
}

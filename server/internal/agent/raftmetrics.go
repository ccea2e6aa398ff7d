package agent

import (
	"maps"
	"slices"
	"sync"

	raftmetrics "github.com/hashicorp/go-metrics/compat"
	sink "github.com/hashicorp/go-metrics/compat/prometheus"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"chainmail/coordinator/membership"
)

// raftSink exports the metrics of hashicorp/raft to Prometheus. A sink of that library cannot delete
// a series on request, so each peer has its own, which is dropped when the peer has left.
type raftSink struct {
	raftmetrics.MetricSink // takes the series that are about no peer

	mu     sync.Mutex
	byPeer map[string]seriesSet // "" has MetricSink
}

type seriesSet struct {
	raftmetrics.MetricSink
	*prometheus.Registry
}

func newRaftSink() *raftSink {
	s := &raftSink{byPeer: map[string]seriesSet{}}
	s.MetricSink = s.seriesOf(nil)
	return s
}

// AddSampleWithLabels implements raftmetrics.MetricSink.
func (s *raftSink) AddSampleWithLabels(key []string, value float32, labels []raftmetrics.Label) {
	s.seriesOf(labels).AddSampleWithLabels(key, value, labels)
}

// IncrCounterWithLabels implements raftmetrics.MetricSink.
func (s *raftSink) IncrCounterWithLabels(key []string, value float32, labels []raftmetrics.Label) {
	s.seriesOf(labels).IncrCounterWithLabels(key, value, labels)
}

// Gather implements prometheus.Gatherer.
func (s *raftSink) Gather() ([]*dto.MetricFamily, error) {
	var all prometheus.Gatherers
	s.mu.Lock()
	for _, set := range s.byPeer {
		all = append(all, set)
	}
	s.mu.Unlock()
	return all.Gather()
}

// seriesOf returns the series of the peer that the labels name.
func (s *raftSink) seriesOf(labels []raftmetrics.Label) seriesSet {
	peer := ""
	if i := slices.IndexFunc(labels, func(l raftmetrics.Label) bool { return l.Name == "peer_id" }); i >= 0 {
		peer = labels[i].Value
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	set, exists := s.byPeer[peer]
	if !exists {
		set.Registry = prometheus.NewRegistry()
		// Idle series never expire, because a gap would look like a counter reset. The only error is
		// a conflict in the registry, which is empty.
		set.MetricSink, _ = sink.NewPrometheusSinkFrom(sink.PrometheusOpts{Expiration: 0, Registerer: set.Registry})
		s.byPeer[peer] = set
	}
	return set
}

// prune drops the series of the peers that p does not list.
func (s *raftSink) prune(p *membership.Placement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byPeer, func(peer string, _ seriesSet) bool {
		_, isListed := p.Member(peer)
		return peer != "" && !isListed
	})
}

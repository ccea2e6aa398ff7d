// Package metrics exports the metrics of a member to Prometheus:
//
//	prometheus.MustRegister(metrics.Collector(node))
//
// The route /metrics of the HTTP API serves the same collector.
package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"chainmail"
)

// Collector returns a collector that reads the metrics of a member at each scrape.
func Collector(node *chainmail.Node) prometheus.Collector { return collector{node} }

type collector struct{ node *chainmail.Node }

// Describe sends no descriptors, which makes this an unchecked collector. The set of metrics
// depends on the member's configuration.
func (collector) Describe(chan<- *prometheus.Desc) {}

func (c collector) Collect(ch chan<- prometheus.Metric) {
	for _, m := range c.node.Admin().Metrics() {
		desc := prometheus.NewDesc(m.Name, m.Help, nil, m.Labels)
		if h := m.Histogram; h != nil {
			ch <- prometheus.MustNewConstHistogram(desc, h.Count, h.Sum, h.Buckets)
			continue
		}
		kind := prometheus.GaugeValue
		if m.Counter {
			kind = prometheus.CounterValue
		}
		ch <- prometheus.MustNewConstMetric(desc, kind, m.Value)
	}
}

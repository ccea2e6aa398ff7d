package httpapi

import (
	"bytes"
	"testing"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"chainmail/admin"
)

// The library of Prometheus reads what writeMetrics writes.
func TestMetricsText(t *testing.T) {
	odd := "a \"b\"\\\nc"
	var text bytes.Buffer
	if err := writeMetrics(&text, []admin.Metric{
		{Name: "copies", Help: "Keys.", Value: 12345678},
		{Name: "frames_total", Help: "Frames.", Counter: true, Labels: map[string]string{"lane": "bulk", "direction": "in"}, Value: 1},
		{Name: "frames_total", Help: "Frames.", Counter: true, Labels: map[string]string{"lane": odd, "direction": "out"}, Value: 0.25},
		{Name: "took", Help: "Time.", Histogram: &admin.Histogram{Count: 3, Sum: 1.5, Buckets: map[float64]uint64{0.1: 1, 1: 2}}},
	}); err != nil {
		t.Fatal(err)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(&text)
	if err != nil {
		t.Fatal(err)
	}
	if v := families["copies"].GetMetric()[0].GetGauge().GetValue(); v != 12345678 {
		t.Errorf("copies: %v", v)
	}
	h := families["took"].GetMetric()[0].GetHistogram()
	if h.GetSampleCount() != 3 || h.GetSampleSum() != 1.5 || len(h.GetBucket()) != 3 || h.GetBucket()[1].GetCumulativeCount() != 2 {
		t.Errorf("took: %v", h)
	}
	frames := families["frames_total"]
	if len(frames.GetMetric()) != 2 || frames.GetHelp() != "Frames." {
		t.Fatalf("frames: %v", frames)
	}
	if m := frames.GetMetric()[1]; m.GetCounter().GetValue() != 0.25 || m.GetLabel()[1].GetValue() != odd {
		t.Errorf("frames: %v", m)
	}
}

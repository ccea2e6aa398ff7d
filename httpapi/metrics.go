package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"chainmail"
	"chainmail/admin"
)

// metricsOf returns a handler that serves a member's metrics in the Prometheus text format. It
// avoids the Prometheus client library, which would otherwise be linked into every binary that has
// an HTTP API.
func metricsOf(node *chainmail.Node) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		writeMetrics(w, node.Admin().Metrics())
	})
}

// escape escapes label values as the text format requires. Help texts contain no special
// characters, so they are not escaped.
var escape = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

func number(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }

// writeMetrics writes metrics in the Prometheus text format. They must be sorted by name.
func writeMetrics(w io.Writer, metrics []admin.Metric) error {
	b := bufio.NewWriter(w)
	for i, m := range metrics {
		if i == 0 || m.Name != metrics[i-1].Name {
			kind := "gauge"
			switch {
			case m.Histogram != nil:
				kind = "histogram"
			case m.Counter:
				kind = "counter"
			}
			fmt.Fprintf(b, "# HELP %s %s\n# TYPE %s %s\n", m.Name, m.Help, m.Name, kind)
		}
		var labels []string
		for _, name := range slices.Sorted(maps.Keys(m.Labels)) {
			labels = append(labels, name+`="`+escape.Replace(m.Labels[name])+`"`)
		}
		write := func(suffix string, v float64, more ...string) {
			fmt.Fprintf(b, "%s%s{%s} %s\n", m.Name, suffix, strings.Join(append(labels, more...), ","), number(v))
		}
		h := m.Histogram
		if h == nil {
			write("", m.Value)
			continue
		}
		for _, maximum := range slices.Sorted(maps.Keys(h.Buckets)) {
			write("_bucket", float64(h.Buckets[maximum]), `le="`+number(maximum)+`"`)
		}
		write("_bucket", float64(h.Count), `le="+Inf"`)
		write("_sum", h.Sum)
		write("_count", float64(h.Count))
	}
	return b.Flush()
}

package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"

	"chainmail/internal/test/waits"
)

// waitRows returns the rows about the calls during planned events, in virtual time.
func waitRows() (rows []row) {
	what := map[string]string{
		"small":     "in virtual time, the longest call in any change or restart",
		"large":     "the longest call with states of 256 KiB",
		"single":    "the longest call with one replica, without restarts",
		"slow-disk": "the longest call with syncs of 10 ms",
	}
	for _, s := range waits.Settings {
		value := func(name string) source { return source{"waits " + s.Name, name} }
		rows = append(rows,
			row{name: "waits/" + s.Name + "/longest", what: what[s.Name], unit: "ms", less: true, slow: "2 minutes",
				ours: value("longest"), beside: "before", theirs: value("longest/before"), target: 1.0 / 3},
			row{name: "waits/" + s.Name + "/p99", what: "p99 in the event that raises it most", unit: "ms", less: true, slow: "2 minutes",
				ours: value("p99"), beside: "before", theirs: value("p99/before"), target: 1 / 1.5})
	}
	return rows
}

// measureWaits runs all events in the named setting, except those that stop the only replica of a key.
func measureWaits(t *testing.T, name string) values {
	i := slices.IndexFunc(waits.Settings, func(s waits.Setting) bool { return s.Name == name })
	if i < 0 {
		t.Fatalf("no setting is called %q", name)
	}
	var results []waits.Result
	for _, e := range waits.Events {
		if waits.Settings[i].IsOutage(e) {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			r := waits.Measure(t, waits.Settings[i], e, 1)
			if err := cmp.Or(r.Before.Err, r.During.Err); err != nil {
				t.Fatalf("%s: a call has failed: %v", e.Name, err)
			}
			fmt.Fprintf(os.Stderr, "%s: before: %s; during: %s\n", e.Name, r.Before, r.During)
			results = append(results, r)
		})
	}
	longest := slices.MaxFunc(results, func(a, b waits.Result) int { return cmp.Compare(a.During.Longest, b.During.Longest) })
	rise := func(r waits.Result) float64 { return ms(r.During.P99) / ms(r.Before.P99) }
	p99 := slices.MaxFunc(results, func(a, b waits.Result) int { return cmp.Compare(rise(a), rise(b)) })
	return values{
		"longest": ms(longest.During.Longest), "longest/before": ms(longest.Before.Longest),
		"p99": ms(p99.During.P99), "p99/before": ms(p99.Before.P99),
	}
}

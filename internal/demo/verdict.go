package demo

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"chainmail/internal/demo/load"
	"chainmail/internal/plural"
)

// Verdict is the result of the demo.
type Verdict struct {
	Verdict string   `json:"verdict"` // pass or fail
	Members []string `json:"members"` // IDs of the members at the end of the demo, all healthy
	load.Report
	Transfers Transfers   `json:"transfers"`
	Imported  int         `json:"imported_rows"`
	Pause     load.Pauses `json:"pause_ms"` // distribution of the worst latency per key during planned events
	Quiet     load.Pauses `json:"quiet_ms"` // the same without an event
	Events    []Event     `json:"changes"`
	Seconds   float64     `json:"seconds"`
	failures  []string
}

// Event is a membership change, a restart or a crash of a member during the demo.
type Event struct {
	ID      string      `json:"id"` // ID of the change; "" for a restart
	Kind    string      `json:"kind"`
	Steps   []string    `json:"steps,omitempty"` // see admin.PlannedStep; nil unless the demo has submitted a change
	Seconds float64     `json:"seconds"`
	Waited  load.Pauses `json:"waited_ms"` // distribution of the worst latency per key during the event
	Keys    uint64      `json:"keys_moved"`
	Bytes   uint64      `json:"bytes_moved"`
}

// judge sets v.Verdict. The demo passes if some writes were acknowledged and none was lost, no
// read was wrong, every request was answered, all rows were imported and read back unchanged, and
// all transfers ended as they should and took effect once.
func (v *Verdict) judge(rows int) {
	t := v.Transfers
	for what, n := range map[[2]string]int64{
		{"write is lost", "writes are lost"}:                                     v.Lost,
		{"read was wrong", "reads were wrong"}:                                   v.WrongReads,
		{"request was not answered", "requests were not answered"}:               v.Unanswered,
		{"row was not imported", "rows were not imported"}:                       int64(rows - v.Imported),
		{"row was not read back unchanged", "rows were not read back unchanged"}: int64(rows - v.Verified),
		{"workflow has a wrong outcome", "workflows have a wrong outcome"}:       int64(t.Started - t.Succeeded - t.Compensated),
		{"balance is wrong", "balances are wrong"}:                               int64(t.WrongBalances),
	} {
		if n != 0 {
			v.failures = append(v.failures, plural.Of(n, what[0], what[1]))
		}
	}
	if v.Acknowledged == 0 {
		v.failures = append(v.failures, "no write was acknowledged")
	}
	slices.Sort(v.failures)
	v.Verdict = "pass"
	if len(v.failures) > 0 {
		v.Verdict = "fail"
	}
}

// Why returns the reasons why the demo failed, or "" if it passed.
func (v *Verdict) Why() string { return strings.Join(v.failures, ", ") }

// Table writes the verdict as a table.
func (v *Verdict) Table(w io.Writer) {
	fmt.Fprintf(w, "verdict\t%s\n", strings.ToUpper(v.Verdict))
	fmt.Fprintf(w, "acknowledged writes\t%d\n", v.Acknowledged)
	fmt.Fprintf(w, "lost\t%d\n", v.Lost)
	fmt.Fprintf(w, "reads\t%d\n", v.Reads)
	fmt.Fprintf(w, "wrong reads\t%d\n", v.WrongReads)
	fmt.Fprintf(w, "unanswered\t%d\n", v.Unanswered)
	fmt.Fprintf(w, "workflows that transfer money\t%d started, %d succeeded, %d refused and refunded\n",
		v.Transfers.Started, v.Transfers.Succeeded, v.Transfers.Compensated)
	fmt.Fprintf(w, "wrong balances\t%d of %d\n", v.Transfers.WrongBalances, accountCount)
	errs := "none"
	if len(v.Errors) > 0 {
		var parts []string
		for _, code := range slices.Sorted(maps.Keys(v.Errors)) {
			parts = append(parts, fmt.Sprintf("%d %s", v.Errors[code], code))
		}
		errs = strings.Join(parts, ", ") + " (members were killed)"
	}
	fmt.Fprintf(w, "errors\t%s\n", errs)
	fmt.Fprintf(w, "imported rows\t%d, verified %d\n", v.Imported, v.Verified)
	fmt.Fprintf(w, "longest wait for a key in a planned event\tp50 %.1f ms, p99 %.1f ms, max %.1f ms\n",
		v.Pause.P50, v.Pause.P99, v.Pause.Max)
	fmt.Fprintf(w, "healthy members at the end\t%s\n", strings.Join(v.Members, " "))
	fmt.Fprintf(w, "seconds\t%.1f\n\n", v.Seconds)
	fmt.Fprintln(w, "EVENT\tSECONDS\tKEYS MOVED\tBYTES MOVED\tP99 WITHOUT EVENT\tP99 IN IT\tAT MOST\tTHE MACHINE ITSELF")
	for _, e := range v.Events {
		fmt.Fprintf(w, "%s\t%.1f\t%d\t%.1fMiB\t%.0f ms\t%.0f ms\t%.0f ms\t%.0f ms\n",
			e.Kind, e.Seconds, e.Keys, float64(e.Bytes)/(1<<20), v.Quiet.P99, e.Waited.P99, e.Waited.Max, e.Waited.Machine)
	}
	fmt.Fprintln(w, "\nEVENT\tSTEPS")
	for _, e := range v.Events {
		if len(e.Steps) > 0 {
			fmt.Fprintf(w, "%s\t%s\n", e.Kind, describeSteps(e.Steps))
		}
	}
	if len(v.failures) == 0 {
		return // after a pass, Examples only repeats the errors counted above
	}
	for _, x := range v.Examples {
		fmt.Fprintf(w, "seen\t%s\n", x)
	}
}

// describeSteps returns the steps of a change in their order, and explains its swaps.
func describeSteps(steps []string) string {
	var texts []string
	for _, step := range steps {
		if heir, leaver, isSwap := strings.Cut(step, " -"); isSwap && heir[0] == '+' {
			step += fmt.Sprintf(" at once (%s inherits the tokens of %s)", heir[1:], leaver)
		}
		texts = append(texts, step)
	}
	return strings.Join(texts, ", then ")
}

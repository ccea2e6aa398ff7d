package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

// page is the file with the results of one run on a quiet machine.
var page = filepath.Join("..", "docs", "internals", "benchmarks.md")

// published names the rows of the page: those that a user would ask for, whether the result is good or bad.
// Each compares two numbers in the same unit, so that a ratio of 1 is par.
var published = []string{
	"write/1/own", "write/256",
	"durable/1", "durable/256", "durable-outside/go", "durable-outside/http",
	"million/idle", "million/read", "million/processor", "million/new", "million/zipf", "million/write",
	"messages/send", "messages/idempotent",
	"workflow/1", "workflow/1/dbos", "workflow/256", "workflow/256/dbos",
	"expiry/p99", "overload/put",
	"move/replace/rate", "change/baseline/shrink/time", "change/baseline/shrink/p99",
	"log/nats/many", "log/nats/one",
	"transfer/import", "transfer/1m/export/per-row",
	"bulk/found/etcd", "bulk/found", "bulk/export", "bulk/export/copy", "bulk/found/indexed", "bulk/found/unique",
	"waits/small/longest",
}

// pageRows returns the rows that --write measures, in the order of rows.
func pageRows() ([]row, error) {
	chosen, err := choose(rows, published, false) // also returns the rows below each name
	return slices.DeleteFunc(chosen, func(r row) bool { return !slices.Contains(published, r.name) }), err
}

// results matches the part of the page that a run replaces: a sentence, and the table after it.
var results = regexp.MustCompile(`(?m)^Measured on .*\n\n(\|.*\n)+`)

// writePage replaces all results on the page, and draws the chart again.
func writePage(got []result) error {
	text, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	commit, err := exec.Command("git", "describe", "--always", "--dirty").Output()
	if err != nil {
		return fmt.Errorf("find out which commit was measured: %w", err)
	}
	when := fmt.Sprintf("%s, at commit %s. All members and callers share %d cores",
		time.Now().Format(time.DateOnly), strings.TrimSpace(string(commit)), runtime.NumCPU())
	new := results.ReplaceAllLiteralString(string(text), formatResults(got, when))
	return errors.Join(os.WriteFile(page, []byte(new), 0o644), os.WriteFile(chartFile, drawChart(new), 0o644))
}

// formatResults returns the part of the page that results matches.
func formatResults(got []result, when string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Measured on %s.\n\n", when)
	b.WriteString("| row | what | Chainmail | compared with | ratio | rounds |\n|---|---|---|---|---|---|\n")
	for _, g := range got {
		r := rows[slices.IndexFunc(rows, func(r row) bool { return r.name == g.Name })]
		fmt.Fprintf(&b, "| `%s` | %s | %s %s | %s: %s | %s | %d |\n",
			g.Name, r.what, number(g.Ours), g.Unit, g.Beside, number(g.Theirs), number(g.Ratio), g.Rounds)
	}
	return b.String()
}

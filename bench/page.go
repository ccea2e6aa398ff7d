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

// published selects the rows of the page, as arguments of the command would.
var published = []string{
	"write", "durable", "messages", "workflow", "expiry/p99", "overload/put", "move/replace/rate", "change/baseline/shrink",
	"log", "transfer", "move/snapshot/unchanged", "durable-outside", "outside", "waits",
}

// pageRows returns the rows that --write measures. It omits those that only compare with a target.
func pageRows() ([]row, error) {
	chosen, err := choose(rows, published, false)
	return slices.DeleteFunc(chosen, func(r row) bool { return r.beside == wantedName }), err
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
	fmt.Fprintf(&b, "Measured on %s.\n\n| row | what | Chainmail | beside | ratio | rounds |\n|---|---|---|---|---|---|\n", when)
	for _, g := range got {
		r := rows[slices.IndexFunc(rows, func(r row) bool { return r.name == g.Name })]
		fmt.Fprintf(&b, "| `%s` | %s | %s %s | %s %s | %s | %d |\n",
			g.Name, r.what, number(g.Ours), g.Unit, g.Beside, number(g.Theirs), number(g.Ratio), g.Rounds)
	}
	return b.String()
}

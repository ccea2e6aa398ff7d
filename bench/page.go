package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// page is the file with the results of the last runs on a quiet machine.
var page = filepath.Join("..", "docs", "benchmarks.md")

// The table on the page begins with these lines.
const tableHead = "| row | what | ours | beside | ratio | wanted | measured |\n|---|---|---|---|---|---|---|\n"

// writePage replaces the lines of the measured rows on the page, and draws the chart again.
func writePage(got []result) error {
	text, err := os.ReadFile(page)
	if err != nil {
		return fmt.Errorf("run this in the directory bench: %w", err)
	}
	commit, err := exec.Command("git", "describe", "--always", "--dirty").Output()
	if err != nil {
		return fmt.Errorf("find out which commit was measured: %w", err)
	}
	when := time.Now().Format(time.DateOnly) + " " + strings.TrimSpace(string(commit))
	new, err := updateTable(string(text), got, when)
	if err != nil {
		return fmt.Errorf("%s: %w", page, err)
	}
	return errors.Join(os.WriteFile(page, []byte(new), 0o644), os.WriteFile(chartFile, drawChart(new), 0o644))
}

// updateTable returns the text of the page with new lines for the results. Lines of rows that were
// not measured stay, and those of rows that no longer exist go.
func updateTable(text string, got []result, when string) (string, error) {
	before, after, ok := strings.Cut(text, tableHead)
	if !ok {
		return "", fmt.Errorf("no table begins with the line %q", strings.SplitN(tableHead, "\n", 2)[0])
	}
	old := map[string]string{} // by name
	for strings.HasPrefix(after, "|") {
		var line string
		line, after, _ = strings.Cut(after, "\n")
		old[strings.Trim(strings.Split(line, "|")[1], " `")] = line
	}
	var b strings.Builder
	b.WriteString(before + tableHead)
	for _, r := range rows {
		line := old[r.name]
		if i := slices.IndexFunc(got, func(g result) bool { return g.Name == r.name }); i >= 0 {
			line = r.line(got[i], when)
		}
		if line != "" {
			b.WriteString(line + "\n")
		}
	}
	b.WriteString(after)
	return b.String(), nil
}

// line returns the line of a row on the page.
func (r row) line(g result, when string) string {
	rounds := fmt.Sprintf("%d rounds", g.Rounds)
	if g.Rounds == 1 {
		rounds = "once"
	}
	return fmt.Sprintf("| `%s` | %s | %s %s | %s %s | %s | %s | %s, %s |",
		r.name, r.what, number(g.Ours), g.Unit, g.Beside, number(g.Theirs), number(g.Ratio), g.wanted(), when, rounds)
}

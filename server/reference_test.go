package server

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chainmail/internal/status"
	"chainmail/internal/test/testenv"
)

var update = flag.Bool("update", false, "write the pages of commands and metrics, and add to the promised ones")

// The page has what the help shows for each command, and the exit codes of the package comment.
func TestReferenceOfCommands(t *testing.T) {
	root := newCLI("cluster", Program{}, nil, nil, nil).root()
	var page testenv.Reference
	page.Paragraph("## Global flags")
	addFlags(t, &page, root)

	page.Paragraph("## Exit codes")
	page.Table("code", "meaning")
	for _, m := range findInSource(t, "doc.go", exitCodeLine) {
		page.Row(m[1], m[2])
	}

	page.Paragraph("## Overview")
	page.Table("command", "what it does", "asks for confirmation")
	var commands []*cobra.Command
	for _, cmd := range visibleCommands(root)[1:] {
		if cmd.Short == "" {
			t.Errorf("%s has no description", cmd.CommandPath())
		}
		if !cmd.Runnable() {
			continue
		}
		commands = append(commands, cmd)
		path, asks := cmd.CommandPath(), ""
		if cmd.Flags().Lookup("yes") != nil {
			asks = "yes"
		}
		page.Row(fmt.Sprintf("[`%s`](#%s)", path, strings.ReplaceAll(path, " ", "-")), cmd.Short, asks)
	}

	for _, cmd := range commands {
		page.Paragraph("## %s", cmd.CommandPath())
		page.Paragraph("`%s`", strings.TrimSuffix(cmd.UseLine(), " [flags]"))
		page.Paragraph("%s", cmp.Or(cmd.Long, cmd.Short+"."))
		addFlags(t, &page, cmd)
		page.Table("example", "purpose")
		for _, x := range examplesOf(cmd) {
			page.Row("`cluster "+x.line+"`", x.purpose)
		}
	}
	page.Check(t, "../docs/reference/commands.md", *update)
}

func TestPromisedCommands(t *testing.T) {
	var promises testenv.Promises
	for _, cmd := range visibleCommands(newCLI("cluster", Program{}, nil, nil, nil).root()) {
		if cmd.Runnable() {
			promises.Add(cmd.CommandPath(), "command")
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				promises.Add(cmd.CommandPath()+" --"+f.Name, f.Value.Type())
			}
		})
	}
	for _, m := range findInSource(t, "doc.go", exitCodeLine) {
		promises.Add("exit "+m[1], "code")
	}
	// Most commands print the answer of a route. The others declare their output in this package, or in restore.
	outputs := slices.Concat(findInSource(t, "*.go", jsonTag), findInSource(t, "../internal/restore/*.go", jsonTag))
	for _, m := range outputs {
		promises.Add("output ."+m[1], "field of --format json")
	}
	promises.Check(t, "../docs/reference/promised/commands.txt", *update)
}

var (
	exitCodeLine = regexp.MustCompile(`(?m)^//\t(\d+) +(.+)$`) // a code and its meaning
	jsonTag      = regexp.MustCompile(`json:"(\w+)`)
)

// findInSource returns the submatches of an expression in the files that match glob, without tests.
func findInSource(t *testing.T, glob string, expression *regexp.Regexp) (matches [][]string) {
	t.Helper()
	files, err := filepath.Glob(glob)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		matches = append(matches, expression.FindAllStringSubmatch(string(source), -1)...)
	}
	return matches
}

// addFlags adds a table of the flags that cmd declares itself, if it has any.
func addFlags(t *testing.T, page *testenv.Reference, cmd *cobra.Command) {
	if !cmd.HasAvailableLocalFlags() {
		return
	}
	page.Table("flag", "default", "meaning")
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		argument, meaning := pflag.UnquoteUsage(f)
		if meaning == "" {
			t.Errorf("%s --%s has no description", cmd.CommandPath(), f.Name)
		}
		value := strings.Trim(f.DefValue, "[]")
		switch {
		case f.Name == "by": // the page must not depend on who runs the test
			value = "your user name"
		case slices.Contains([]string{"", "0", "0s", "false"}, value):
			value = ""
		default:
			value = "`" + value + "`"
		}
		page.Row("`"+strings.TrimSpace("--"+f.Name+" "+argument)+"`", value, meaning)
	})
}

// The page has each metric that package status declares, and those that an agent adds. No promised
// metric is missing.
func TestReferenceOfMetrics(t *testing.T) {
	metrics := scrapeAgent(t)
	for _, m := range status.Declared {
		metrics[m.Name] = *m
	}
	var page testenv.Reference
	var promises testenv.Promises
	page.Table("metric", "type", "labels", "meaning")
	for _, name := range slices.Sorted(maps.Keys(metrics)) {
		m := metrics[name]
		if m.Help == "" {
			t.Errorf("%s has no description", name)
		}
		promises.Add(name, m.Type)
		var labels []string
		for _, label := range m.Labels {
			labels = append(labels, "`"+label+"`")
			promises.Add(name+"{"+label+"}", "label")
		}
		page.Row("`"+name+"`", m.Type, strings.Join(labels, ", "), m.Help)
	}
	promises.Check(t, "../docs/reference/promised/metrics.txt", *update)
	page.Check(t, "../docs/reference/metrics.md", *update)
}

// scrapeAgent starts an agent, and returns Chainmail's own metrics in its /metrics by name.
func scrapeAgent(t *testing.T) map[string]status.Metric {
	addr, _ := agentIn(t, t.TempDir(), "")
	resp, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("GET /metrics: %s, %v", resp.Status, err)
	}
	family := regexp.MustCompile(`(?m)^# HELP (chainmail_\w+) ?(.*)\n# TYPE \w+ (\w+)\n(.*)`)
	metrics := map[string]status.Metric{}
	for _, f := range family.FindAllStringSubmatch(string(text), -1) {
		m := status.Metric{Name: f[1], Help: f[2], Type: f[3]}
		for _, label := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(f[4], -1) {
			m.Labels = append(m.Labels, label[1])
		}
		metrics[m.Name] = m
	}
	return metrics
}

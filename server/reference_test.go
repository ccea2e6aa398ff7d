package server

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chainmail/internal/status"
	"chainmail/internal/test/testenv"
)

var update = flag.Bool("update", false, "write docs/reference/commands.md and docs/reference/metrics.md")

// The page has what the help shows for each command, and the exit codes of the package comment.
func TestReferenceOfCommands(t *testing.T) {
	root := newCLI("cluster", Program{}, nil, nil, nil).root()
	var page testenv.Reference
	page.Paragraph("## Global flags")
	addFlags(t, &page, root)

	source, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	page.Paragraph("## Exit codes")
	page.Table("code", "meaning")
	for _, m := range regexp.MustCompile(`(?m)^//\t(\d+) +(.+)$`).FindAllStringSubmatch(string(source), -1) {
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

// The page has each metric that package status declares, and those that an agent adds.
func TestReferenceOfMetrics(t *testing.T) {
	metrics := scrapeAgent(t)
	for _, m := range status.Declared {
		metrics[m.Name] = *m
	}
	var page testenv.Reference
	page.Table("metric", "type", "labels", "meaning")
	for _, name := range slices.Sorted(maps.Keys(metrics)) {
		m := metrics[name]
		if m.Help == "" {
			t.Errorf("%s has no description", name)
		}
		var labels []string
		for _, label := range m.Labels {
			labels = append(labels, "`"+label+"`")
		}
		page.Row("`"+name+"`", m.Type, strings.Join(labels, ", "), m.Help)
	}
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

package server

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

var programWithCommand = Program{Commands: []Command{
	{Name: "load", Summary: "Play visitors", Example: "--rate 2",
		Run: func(context.Context, []string) error { return nil }},
}}

func shopRoot() *cobra.Command { return newCLI("shop", programWithCommand, nil, nil, nil).root() }

// visibleCommands returns cmd and all commands below it that the help lists.
func visibleCommands(cmd *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{cmd}
	for _, sub := range cmd.Commands() {
		if !sub.Hidden {
			all = append(all, visibleCommands(sub)...)
		}
	}
	return all
}

func TestEveryCommandHasGroupAndExample(t *testing.T) {
	root, stale := shopRoot(), otherName()
	for _, cmd := range visibleCommands(root) {
		path := cmd.CommandPath()
		if cmd.Parent() == root && !root.ContainsGroup(cmd.GroupID) {
			t.Errorf("%s is in no group; add it to helpGroups", path)
		}
		help := runShop(t, programWithCommand, append([]string{"help"}, strings.Fields(path)[1:]...)...)
		if _, shown, _ := strings.Cut(help, "\nExamples:"); !strings.Contains(shown, "\n  "+path) {
			t.Errorf("%s has no example; add one to examples", path)
		}
		if got := stale.FindString(help); got != "" {
			t.Errorf("the help of %s says %q, want the name of the binary", path, got)
		}
	}
	if help := runShop(t, Program{}, "--help"); strings.Contains(help, applicationGroup) {
		t.Errorf("got an empty group:\n%s", help)
	}
}

func TestExamplesParse(t *testing.T) {
	shellWord := regexp.MustCompile(`'[^']*'|\S+`)
	for _, x := range append(firstSteps, examples...) {
		line, _, _ := strings.Cut(x.line, " > ")
		cmd, rest, err := shopRoot().Find(shellWord.FindAllString(line, -1))
		if err != nil || !cmd.Runnable() {
			t.Errorf("%s: no such command: %v", line, err)
			continue
		}
		err = errors.Join(cmd.ParseFlags(rest), cmd.ValidateArgs(cmd.Flags().Args()), cmd.ValidateFlagGroups())
		if err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestHelpOfApplicationCommandHasNoGlobalFlags(t *testing.T) {
	if got := runShop(t, programWithCommand, "help", "load"); strings.Contains(got, "--http-addr") {
		t.Errorf("got %s, want no flag that the command does not take", got)
	}
}

func TestHelpShowsTheDefaultTimeoutOfTheCommand(t *testing.T) {
	for line, want := range map[string]string{"members": "10s", "may-stop": "30s", "bootstrap": "30s", "kv export": "10m0s"} {
		var out strings.Builder
		cliOver(nil, &out, &out).run(t.Context(), strings.Fields(line+" --help"))
		if got := out.String(); strings.Count(got, "--timeout duration") != 1 || !strings.Contains(got, "(default "+want+")") {
			t.Errorf("%s: got %s, want one --timeout, with the default %s", line, got, want)
		}
	}
}

// runShop runs a command of a binary named shop, and returns everything that it printed.
func runShop(t *testing.T, p Program, args ...string) string {
	var out bytes.Buffer
	newCLI("shop", p, nil, &out, &out).run(t.Context(), args)
	return out.String()
}

// otherName matches a command line with the name "cluster".
func otherName() *regexp.Regexp {
	names := `--\w+`
	for _, cmd := range newCLI("cluster", Program{}, nil, nil, nil).root().Commands() {
		names += "|" + cmd.Name()
	}
	return regexp.MustCompile(`\bcluster (` + names + `)\b`)
}

// Package examples has no code: each directory beside this file is a program. The test runs them
// all.
package examples

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// Each example's README says how it is run, in its first sh block, and what it prints, in its first
// text block.
var (
	howRun   = regexp.MustCompile("(?s)```sh\ngo run ./examples/([a-z]+)(.*?)\n```")
	howPrint = regexp.MustCompile("(?s)```text\n(.*?)```")
)

const waitTimeout = 90 * time.Second // for one example on a busy machine; they take a few seconds

// TestExamples builds every example and compares what it prints with its README.
func TestExamples(t *testing.T) {
	testenv.SkipIfShort(t)
	mains, err := filepath.Glob("*/main.go")
	if err != nil || len(mains) == 0 {
		t.Fatalf("no examples: %v", err)
	}
	bin := t.TempDir()
	args := []string{"build", "-o", bin + string(filepath.Separator)}
	for _, m := range mains {
		args = append(args, "./"+filepath.Dir(m))
	}
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	tickets := filepath.Join(bin, "tickets")
	t.Run("tickets", func(t *testing.T) { t.Parallel(); session(t, tickets) })
	chat := filepath.Join(bin, "chat")
	t.Run("chat", func(t *testing.T) { t.Parallel(); session(t, chat) })
	t.Run("chat page", func(t *testing.T) { t.Parallel(); chatPage(t, chat) })
	t.Run("chat drafts", func(t *testing.T) { t.Parallel(); chatDrafts(t, chat) })
	t.Run("chat rooms", func(t *testing.T) { t.Parallel(); chatRooms(t, chat) })
	t.Run("live page", func(t *testing.T) { t.Parallel(); livePage(t, tickets) })
	t.Run("console", func(t *testing.T) { consoleFindsFailedRun(t, tickets) }) // alone, because it is busy for minutes
	t.Run("browser", func(t *testing.T) {
		testenv.SkipUnlessNightly(t)
		t.Parallel()
		inBrowser(t, tickets)
	})
	t.Run("python", func(t *testing.T) { t.Parallel(); python(t, tickets) })
	for _, m := range mains {
		name := filepath.Dir(m)
		if name == "tickets" || name == "chat" {
			continue // it is a server; see session
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			readme, err := os.ReadFile(filepath.Join(name, "README.md"))
			if err != nil {
				t.Fatal(err)
			}
			run, prints := howRun.FindSubmatch(readme), howPrint.FindSubmatch(readme)
			if run == nil || prints == nil || string(run[1]) != name {
				t.Fatal("the README does not say how it is run, or what it prints")
			}
			ctx, done := context.WithTimeout(t.Context(), waitTimeout)
			defer done()
			var stderr bytes.Buffer
			cmd := exec.CommandContext(ctx, filepath.Join(bin, name), strings.Fields(string(run[2]))...)
			cmd.Stderr = &stderr
			got, err := cmd.Output()
			if err != nil {
				t.Errorf("%v: %s", err, &stderr)
			}
			if string(got) != string(prints[1]) {
				t.Errorf("it printed\n%s\nits README has\n%s\nstderr: %s", got, prints[1], &stderr)
			}
		})
	}
}

// session runs the console commands in the README of a program that calls server.Main. The same
// program runs the member that they talk to. In their output, "..." stands for anything.
func session(t *testing.T, program string) {
	testenv.Program(t, "curl")
	name := filepath.Base(program)
	readme, err := os.ReadFile(filepath.Join(name, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(readme), "```console\n")
	text, _, _ = strings.Cut(text, "```")
	m, public := publicMember(t, program)
	run := func(line string) string {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(line, "localhost:8080", public))
		cmd.Dir, cmd.Env = filepath.Dir(program), append(os.Environ(), "CLUSTER_HTTP_ADDR="+m.HTTP, "CLUSTER_MEMBERS="+m.Cluster)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s\nthe member said:\n%s", line, err, out, m.Tail(20))
		}
		return string(out)
	}
	commands := strings.Split(text, "$ ")[1:]
	if len(commands) == 0 {
		t.Fatalf("the README of %s has no commands", name)
	}
	for _, c := range commands {
		line, want, _ := strings.Cut(c, "\n")
		pattern := "(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(want), `\.\.\.`, ".*") + "$"
		if got := run(line); !regexp.MustCompile(pattern).MatchString(got) {
			t.Errorf("%s prints\n%s\nits README has\n%s", line, got, want)
		}
	}
}

// publicMember is like member, and also returns the address of the application's own routes.
func publicMember(t *testing.T, program string) (*process.Member, string) {
	t.Helper()
	return publicMemberWith(t, program, "memory")
}

func publicMemberWith(t *testing.T, program, store string) (*process.Member, string) {
	t.Helper()
	addrs, err := process.Addresses(1)
	if err != nil {
		t.Fatal(err)
	}
	return member(t, program, process.Settings{Store: store, Extra: fmt.Sprintf("public_addr = %q\n", addrs[0])}), addrs[0]
}

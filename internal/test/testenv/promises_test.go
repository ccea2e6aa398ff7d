package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// failureRecorder is a test whose errors are collected instead of reported.
type failureRecorder struct {
	testing.TB
	errors string
}

func (r *failureRecorder) Errorf(format string, args ...any) {
	r.errors += fmt.Sprintf(format, args...)
}
func (r *failureRecorder) Failed() bool { return r.errors != "" }

func TestPromisesOnlyGrow(t *testing.T) {
	const head = "# Settings\n! ^debug\\.\n\n"
	const list = head + "debug.port: integer\nzone: string\n"
	for _, c := range []struct {
		name, offered       string
		update              bool
		wantError, wantList string
	}{
		{name: "same", offered: "zone=string debug.port=integer", wantList: list},
		{name: "exception", offered: "zone=string debug.port=integer debug.log=string", wantList: list},
		{name: "new", offered: "zone=string debug.port=integer rack=string", wantError: "rack: string", wantList: list},
		{name: "new with update", offered: "zone=string debug.port=integer rack=string", update: true,
			wantList: head + "debug.port: integer\nrack: string\nzone: string\n"},
		{name: "removed with update", offered: "debug.port=integer", update: true, wantError: `"zone: string"`, wantList: list},
		{name: "changed with update", offered: "zone=integer debug.port=integer", update: true, wantError: `"zone: string"`, wantList: list},
		{name: "removed despite exception", offered: "zone=string", wantError: `"debug.port: integer"`, wantList: list},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "settings.txt")
			if err := os.WriteFile(file, []byte(list), 0o600); err != nil {
				t.Fatal(err)
			}
			var promises Promises
			for setting := range strings.FieldsSeq(c.offered) {
				name, kind, _ := strings.Cut(setting, "=")
				promises.Add(name, kind)
			}
			test := &failureRecorder{TB: t}
			promises.Check(test, file, c.update)
			if test.Failed() != (c.wantError != "") || !strings.Contains(test.errors, c.wantError) {
				t.Errorf("got the errors %q, want %q", test.errors, c.wantError)
			}
			if got := readText(t, file); got != c.wantList {
				t.Errorf("got the list %q, want %q", got, c.wantList)
			}
		})
	}
}

// A broken promise must not be mended by deleting its line, unless the changelog tells the users.
func TestListsKeepEveryCommittedPromise(t *testing.T) {
	const root, lists = "../../..", "docs/reference/promised"
	if _, err := os.Stat(root + "/.git"); err != nil {
		t.Skip("this copy of the source has no git history")
	}
	files, err := filepath.Glob(root + "/" + lists + "/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("got no lists in %s: %v", lists, err)
	}
	var present []string
	for _, file := range files {
		present = append(present, strings.Split(readText(t, file), "\n")...)
	}
	slices.Sort(present)

	history, err := exec.Command("git", "-C", root, "log", "--patch", "--no-color", "--format=", "--", lists).CombinedOutput()
	if err != nil {
		t.Fatalf("read the history of %s: %v\n%s", lists, err, history)
	}
	changelog := readText(t, root+"/CHANGELOG.md")
	for _, line := range strings.Split(string(history), "\n") {
		line, wasAdded := strings.CutPrefix(line, "+")
		if !wasAdded || strings.HasPrefix(line, "++ ") || !isPromise(line) {
			continue
		}
		notice := "Breaks `" + promisedName(line) + "`"
		if _, isKept := slices.BinarySearch(present, line); !isKept && !strings.Contains(changelog, notice) {
			t.Errorf("%q was removed from %s; put it back, or write %q and the upgrade step in CHANGELOG.md", line, lists, notice)
		}
	}
}

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

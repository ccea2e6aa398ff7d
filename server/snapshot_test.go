package server

import (
	"bytes"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/api"
)

// A snapshot is saved, checked and restored. Each command has the exit code that scripts rely on.
func TestSnapshotCommands(t *testing.T) {
	from, to := dev(t), dev(t)
	dir := t.TempDir()
	full, more := filepath.Join(dir, "full.snap"), filepath.Join(dir, "more.snap")
	step := func(command func(args ...string) (int, string, string), code int, want string, args ...string) {
		t.Helper()
		got, out, msgs := command(args...)
		if got != code || !strings.Contains(out+msgs, want) {
			t.Fatalf("%q: code %d, want %d with %q\n%s%s", args, got, code, want, out, msgs)
		}
	}
	step(from, exitOK, "", "kv", "put", "a", "1")
	step(from, exitOK, "", "kv", "put", "b", "1")
	step(from, exitOK, "3", "counter", "add", "n", "3")
	step(from, exitUsage, `no type "none"`, "snapshot", "save", full, "--type", "none")
	step(from, exitOK, "counter  1", "snapshot", "save", full)
	step(from, exitOK, "counter  1", "snapshot", "save", full, "--overwrite")
	step(from, exitOK, "", "kv", "put", "b", "2")
	step(from, exitOK, "true", "kv", "delete", "a")
	step(from, exitOK, "", "kv", "put", "c", "2")
	step(from, exitUsage, "--overwrite", "snapshot", "save", full)
	step(from, exitUsage, "not a regular file", "snapshot", "save", dir)
	step(from, exitUsage, "cannot be replaced", "snapshot", "save", full, "--since", full)
	step(from, exitOK, "based on full.snap", "snapshot", "save", more, "--since", full)
	step(from, exitUsage, "cannot be replaced", "snapshot", "save", full, "--since", more)
	step(from, exitOK, "kv       2", "snapshot", "verify", more)

	step(to, exitUsage, "does not contain kv/none", "snapshot", "restore", full, "kv", "none")
	step(to, exitOK, "1 key restored", "snapshot", "restore", full, "kv", "a")
	step(to, exitOK, "1", "kv", "get", "a")
	step(to, exitOK, "3 keys restored", "snapshot", "restore", more)
	step(to, exitOK, "2", "kv", "get", "b")
	step(to, exitOK, "3", "counter", "get", "n")
	step(to, exitOK, "3 keys had the same state", "snapshot", "restore", more)
	step(to, exitOK, "", "kv", "put", "b", "3")
	step(to, exitConflict, "kept: kv/b\n", "snapshot", "restore", more)
	step(to, exitOK, "true", "kv", "delete", "c")
	stored := func() string {
		_, out, _ := to("actors", "list", "kv", "--format", "json")
		return out
	}
	before := stored()
	step(to, exitOK, "would be kept: kv/b\n1 key would be restored", "snapshot", "restore", more, "--plan")
	step(to, exitOK, "would be replaced: kv/b\n1 key would be restored", "snapshot", "restore", more, "--overwrite", "--plan")
	step(to, exitUsage, "1 key (--plan lists all): kv/b: add --yes", "snapshot", "restore", more, "--overwrite")
	if got := stored(); got != before || !strings.Contains(got, "stamp") {
		t.Errorf("after dry runs, got %s, want the same keys and stamps: %s", got, before)
	}
	step(to, exitOK, "1 key restored", "snapshot", "restore", more, "kv", "c")
	step(to, exitConflict, "--overwrite", "snapshot", "restore", more, "kv", "b")
	step(to, exitOK, "3", "kv", "get", "b")
	step(to, exitOK, "1 key restored", "snapshot", "restore", more, "kv", "b", "--overwrite", "--yes")
	step(to, exitOK, "2", "kv", "get", "b")

	other := filepath.Join(dir, "other.snap") // its base is of another cluster
	step(to, exitOK, "kv    1", "snapshot", "save", other, "--since", more)
	step(to, exitOK, "kv       3", "snapshot", "verify", other)
	step(to, exitOK, "4 keys had the same state", "snapshot", "restore", other)

	if err := os.Truncate(full, 100); err != nil {
		t.Fatal(err)
	}
	step(to, exitFailed, "full.snap: the snapshot is not complete", "snapshot", "restore", more, "--overwrite")
	step(to, exitUsage, "no such file", "snapshot", "verify", filepath.Join(dir, "none.snap"))
	if files, err := os.ReadDir(dir); err != nil || len(files) != 3 {
		t.Errorf("files are left: %v, %v", files, err)
	}
}

// A restore writes nothing if any file of a chain is damaged, even after the last key.
func TestDamagedSnapshotRestoresNothing(t *testing.T) {
	from, to := dev(t), dev(t)
	t.Chdir(t.TempDir())
	for _, line := range []string{
		"kv put a 1", "counter add n 1", "snapshot save first",
		"kv put b 1", "snapshot save second --since first",
		"kv put c 1", "snapshot save third --since second",
	} {
		if code, _, msgs := from(strings.Fields(line)...); code != exitOK {
			t.Fatalf("%s: %s", line, msgs)
		}
	}
	for _, file := range []string{"first", "second", "third"} {
		intact, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		flipped := bytes.Clone(intact)
		flipped[len(flipped)/2] ^= 1
		for _, damaged := range [][]byte{flipped, intact[:len(intact)-1], append(bytes.Clone(intact), 0)} {
			os.WriteFile(file, damaged, 0o600)
			code, _, msgs := to("snapshot", "restore", "third")
			if code != exitFailed || !strings.Contains(msgs, file+": the snapshot is") {
				t.Errorf("got code %d and %q, want that %s is refused", code, msgs, file)
			}
		}
		os.WriteFile(file, intact, 0o600)
	}
	_, out, msgs := to("snapshot", "restore", "third")
	if !strings.Contains(out, "4 keys restored") || strings.Contains(msgs, "paused") {
		t.Errorf("got %s%s, want all 4 keys restored into an untouched cluster", out, msgs)
	}
}

// A member without a cluster has nothing to save. An empty snapshot would look like a good backup.
func TestSnapshotNeedsCluster(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{NodeID: "alone", BindAddr: "127.0.0.1:0",
		Store: chainmail.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	s := api.NewServer(n, api.Options{})
	defer s.Close()
	h := httptest.NewServer(s)
	defer h.Close()
	code, out := ask(t, "snapshot", "save", filepath.Join(t.TempDir(), "x"), "--timeout=2s", "--http-addr", h.URL)
	if code != exitNoLeader || !strings.Contains(out, "knows no cluster") {
		t.Errorf("code %d, %s", code, out)
	}
}

// A snapshot that is based on a link needs the file to which the link leads now.
func TestSnapshotSinceLink(t *testing.T) {
	cluster := dev(t)
	t.Chdir(t.TempDir())
	step := func(code int, line string) {
		t.Helper()
		if got, out, msgs := cluster(strings.Fields(line)...); got != code {
			t.Fatalf("%s: code %d, want %d\n%s%s", line, got, code, out, msgs)
		}
	}
	latest := func(file string) {
		os.Remove("latest")
		if err := os.Symlink(file, "latest"); err != nil {
			t.Fatal(err)
		}
	}
	step(exitOK, "kv put a 1")
	step(exitOK, "snapshot save monday")
	latest("monday")
	step(exitUsage, "snapshot save monday --since latest --overwrite")
	step(exitOK, "snapshot save tuesday --since latest")
	latest("tuesday")
	step(exitOK, "snapshot verify tuesday")
}

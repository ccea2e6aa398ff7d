package server

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/api"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

// addClusterVersion makes this binary support one more cluster version. The result undoes that.
func addClusterVersion(t *testing.T) (remove func()) {
	released := upgrade.Features
	upgrade.Features = append(slices.Clone(released), released[len(released)-1])
	remove = func() { upgrade.Features = released }
	t.Cleanup(remove)
	return remove
}

// snapshotMember is a cluster of one member for the commands that save and restore.
type snapshotMember struct {
	*testing.T
	node *chainmail.Node
	url  string
}

// startSnapshotMember starts a member. It passes each HTTP request to observe before it serves it.
func startSnapshotMember(t *testing.T, c chainmail.Config, observe func(*http.Request)) (snapshotMember, func()) {
	n, err := chainmail.Start(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	s := api.NewServer(n, api.Options{})
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		observe(r)
		s.ServeHTTP(w, r)
	}))
	stop := sync.OnceFunc(func() {
		s.Close()
		h.Close()
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return snapshotMember{t, n, h.URL}, stop
}

// expect runs a command line, and checks its exit code and a part of what it prints.
func (m snapshotMember) expect(code int, want, line string) {
	m.Helper()
	var out bytes.Buffer
	got := run(m.Context(), append(strings.Fields(line), "--http-addr", m.url), nil, &out, &out)
	if got != code || !strings.Contains(out.String(), want) {
		m.Fatalf("%s: got code %d, want %d and %q:\n%s", line, got, code, want, &out)
	}
}

func readFirstLine(t *testing.T, file string) string {
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return line
}

// A snapshot is saved while an upgrade is finalized. Only a binary and a cluster with the new version
// restore it.
func TestSnapshotHasClusterVersion(t *testing.T) {
	t.Chdir(t.TempDir())
	config := chainmail.Config{NodeID: "a", BindAddr: "127.0.0.1:0", BootstrapExpect: 1, Replicas: 1,
		DataDir: filepath.Join(t.TempDir(), "data")}
	before, stop := startSnapshotMember(t, config, func(r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if upgrade.Supported().Newest == 1 && bytes.Contains(body, []byte("cluster_version")) {
			t.Errorf("got the request %s, want no field that 0.1.0 refuses", body)
		}
	})
	before.expect(exitOK, "", "status --wait-ready")
	before.expect(exitOK, "", "kv put a 1")
	before.expect(exitOK, "saved by Chainmail "+Version, "snapshot save old")
	before.expect(exitOK, "1 key had the same state", "snapshot restore old")
	resumed := coordinator.Of(before.node).Placement().Delivery.Resumed
	stop()

	removeVersion := addClusterVersion(t)
	var m snapshotMember
	finalize := sync.OnceFunc(func() {
		if _, err := api.FinalizeUpgrade.Call(t.Context(), api.NewClient([]string{m.url}, "", nil), nil); err != nil {
			t.Error(err)
		}
	})
	m, stop = startSnapshotMember(t, config, func(r *http.Request) {
		if r.URL.Path == "/v1/snapshot:read" {
			finalize()
		}
	})
	m.expect(exitOK, "", "status --wait-ready")
	writeEmptySnapshot(t, "foreign", snapshot.Head{ClusterVersion: upgrade.Supported().Newest})
	m.expect(exitFailed, "cluster upgrade finalize", "snapshot restore foreign")
	client := api.NewClient([]string{m.url}, "", nil)
	keys := []snapshot.Key{{Type: "kv", Key: "b", Pages: map[string][]byte{"v": {1}}}}
	if _, err := client.Restore(t.Context(), keys, upgrade.Supported().Newest, "", api.RestoreOptions{}); err == nil {
		t.Error("a member has restored pages of a version that is not finalized")
	}
	if d := coordinator.Of(m.node).Placement().Delivery; d.HasPause() || d.Resumed != resumed {
		t.Errorf("got %+v, want that the refused restore has paused nothing", d)
	}

	m.expect(exitOK, "starts over", "snapshot save new")
	m.expect(exitUsage, "save a full snapshot", "snapshot save mixed --since old")
	m.expect(exitOK, "1 key had the same state", "snapshot restore new")
	m.expect(exitOK, "1 key had the same state", "snapshot restore old")
	if _, err := client.Snapshot(t.Context(), snapshot.Query{}, 1); err == nil {
		t.Error("a member has sent pages to a command of 0.1.0, which would label them as version 1")
	}
	stop()
	if got, want := readFirstLine(t, "new"), "chainmail snapshot 5"; got != want {
		t.Errorf("got %q, want %q, which 0.1.0 refuses", got, want)
	}

	removeVersion()
	m.expect(exitFailed, "use Chainmail "+Version+" or later", "snapshot verify new")
}

func writeEmptySnapshot(t *testing.T, file string, h snapshot.Head) {
	var b bytes.Buffer
	if err := snapshot.NewWriter(&b, h, nil).Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, b.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
}

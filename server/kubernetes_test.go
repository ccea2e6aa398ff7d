package server

import (
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// inPod lets commands find an API server with the given objects, by the last part of their paths.
// It refuses requests for an empty object. The result counts the changes of a number of pods.
func inPod(t *testing.T, objects map[string]string) *atomic.Int32 {
	var scales atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch object, exists := objects[filepath.Base(r.URL.Path)]; {
		case r.Method == http.MethodPatch:
			scales.Add(1)
			io.WriteString(w, "{}")
		case !exists:
			http.NotFound(w, r)
		case object == "":
			http.Error(w, `{"message": "no such right"}`, http.StatusForbidden)
		default:
			io.WriteString(w, object)
		}
	}))
	t.Cleanup(server.Close)
	dir := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, text := range map[string]string{"ca.crt": string(ca), "token": "secret", "namespace": "default"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	t.Setenv("CLUSTER_ACCOUNT_DIR", dir)
	return &scales
}

// The tests of the chart scale a cluster that runs.
func TestScaleWhileClusterIsDown(t *testing.T) {
	set := func(pods int, revision string) string {
		return fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}, "spec": {"replicas": %d}}`, revisionAnnotation, revision, pods)
	}
	for _, x := range []struct {
		name       string
		objects    map[string]string
		wantCode   int
		wantScales int32
	}{
		{"before the install", nil, exitOK, 0},
		{"before an update", map[string]string{"db": set(4, "old")}, exitOK, 0},
		{"after an update", map[string]string{"db": set(4, "new")}, exitNoLeader, 0},
		{"up", map[string]string{"db": set(3, "old")}, exitNoLeader, 1},
		{"down", map[string]string{"db": set(5, "old")}, exitNoLeader, 0},
		{"orphans that stay", map[string]string{"db-3": "{}"}, exitOK, 0},
		{"orphans that end", map[string]string{"db-4": "{}"}, exitNoLeader, 0},
		{"unknown StatefulSet", map[string]string{"db": ""}, exitGaveUp, 0},
		{"unknown orphans", map[string]string{"db-4": ""}, exitGaveUp, 0},
	} {
		t.Run(x.name, func(t *testing.T) {
			scales := inPod(t, x.objects)
			code, out := ask(t, strings.Fields("kubernetes scale db 4 --revision new --yes --http-addr 127.0.0.1:1")...)
			if code != x.wantCode || scales.Load() != x.wantScales {
				t.Errorf("got exit code %d and %d changes, want %d and %d\n%s", code, scales.Load(), x.wantCode, x.wantScales, out)
			}
		})
	}
}

func TestScaleChecksZones(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		zones := func(i int, c *chainmail.Config) { c.Zone = "aab"[i : i+1] }
		member := onlyMember{chainmailtest.New(t, chainmailtest.Options{Config: zones}).Node(0)}
		c := cliOver(member, io.Discard, io.Discard)
		c.addrs = []string{"inside://localhost"}
		c.timeout = time.Minute
		for minZones, want := range map[int]string{2: "<nil>", 3: `only in the zones ["a" "b"]`} {
			s := &scaling{cli: c, minZones: minZones}
			if got := fmt.Sprint(c.ask(t.Context(), s.checkZones)); !strings.Contains(got, want) {
				t.Errorf("with at least %d zones: got %s, want %s", minZones, got, want)
			}
		}
	})
}

func TestZoneIsLabelOfNode(t *testing.T) {
	inPod(t, map[string]string{"node1": `{"metadata": {"labels": {"rack": "r7"}}}`})
	file := filepath.Join(t.TempDir(), "zone.hcl")
	if code, out := ask(t, "kubernetes", "zone", "node1", "room", file); code != exitFailed || !strings.Contains(out, "has no label room") {
		t.Errorf("got exit code %d and %s, want the missing label", code, out)
	}
	if code, out := ask(t, "kubernetes", "zone", "node1", "rack", file); code != exitOK {
		t.Fatalf("got exit code %d and %s, want 0", code, out)
	}
	if _, got, err := readConfig(file); err != nil || got.Node.Zone != "r7" {
		t.Errorf("got the zone %q and %v, want r7", got.Node.Zone, err)
	}
}

package server

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

// overloadedMembers refuses the requests that carry keys, until a time.
type overloadedMembers struct {
	http.RoundTripper
	until   time.Time
	refused atomic.Int64
}

func (m *overloadedMembers) RoundTrip(r *http.Request) (*http.Response, error) {
	hasKeys := map[string]bool{"/v1/import/kv": true, "/v1/snapshot": true, "/v1/snapshot:read": true, "/v1/actors": true,
		"/v1/actors/kv/k/put": true, "/v1/export/kv": true}
	if !hasKeys[r.URL.Path] || !time.Now().Before(m.until) {
		return m.RoundTripper.RoundTrip(r)
	}
	m.refused.Add(1)
	out := httptest.NewRecorder()
	out.WriteHeader(http.StatusTooManyRequests)
	json.NewEncoder(out).Encode(api.Problem{Type: "urn:chainmail:problem:overloaded", Code: "overloaded", Detail: "too many large requests"})
	return out.Result(), nil
}

func TestBulkCommandsShowProgress(t *testing.T) {
	t.Chdir(t.TempDir())
	inScene(t, 1, func(t *testing.T, s *scene) {
		s.do("cluster kv put k v")
		s.do("cluster snapshot save saved")
		for _, line := range []string{"kv export --output export", "kv import export", "actors export kv --output export.csv",
			"actors import kv export.csv", "actors list kv", "snapshot verify saved", "snapshot restore saved"} {
			var msgs strings.Builder
			c := cliOver(s, io.Discard, &msgs)
			c.lastProgress = time.Now().Add(-progressInterval) // as if it had run for that long
			code := c.run(t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
			if code != exitOK || strings.Count(msgs.String(), " so far") != 1 {
				t.Errorf("%s: got code %d and %q, want one message about its progress", line, code, &msgs)
			}
		}
	})
}

func TestBulkCommandsWaitOutOverload(t *testing.T) {
	inScene(t, 1, func(t *testing.T, s *scene) {
		s.fill(10)
		dir := t.TempDir()
		export, saved := filepath.Join(dir, "export"), filepath.Join(dir, "snapshot")
		const maxAttempts = 100 // without growing pauses, there would be 1,000
		for _, x := range []struct {
			line     string
			overload time.Duration
			code     int
			says     string
		}{
			{"kv export --output " + export, 20 * time.Second, exitOK, "64 keys"},
			{"kv import " + export, 20 * time.Second, exitOK, "64 rows"},
			{"actors export kv --output " + export + ".csv", 20 * time.Second, exitOK, "64 keys"},
			{"actors import kv " + export + ".csv", 20 * time.Second, exitOK, "64 keys exist"},
			{"snapshot save " + saved, 20 * time.Second, exitOK, "64"},
			{"snapshot restore " + saved, 20 * time.Second, exitOK, "64 keys had the same state"},
			{"snapshot restore --overwrite --yes " + saved, 20 * time.Second, exitOK, "64 keys had the same state"},
			{"kv import --timeout 20s " + export, time.Hour, exitFailed, "too many large requests"},
			{"kv put k v", time.Second, exitFailed, "too many large requests"},
		} {
			var out strings.Builder
			m := &overloadedMembers{RoundTripper: s, until: time.Now().Add(x.overload)}
			code := cliOver(m, &out, &out).run(t.Context(), append(strings.Fields(x.line), "--http-addr", "inside://localhost"))
			if n := m.refused.Load(); code != x.code || !strings.Contains(out.String(), x.says) || n == 0 || n > maxAttempts {
				t.Errorf("%s: got code %d after %d refusals, want %d and %q:\n%s", x.line, code, n, x.code, x.says, &out)
			}
		}
	})
}

// bodyLimit is a proxy that refuses bodies above 1 MiB, as nginx does by default.
type bodyLimit struct {
	http.RoundTripper
	refused atomic.Int64
}

func (p *bodyLimit) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.ContentLength <= 1<<20 {
		return p.RoundTripper.RoundTrip(r)
	}
	p.refused.Add(1)
	out := httptest.NewRecorder()
	out.WriteHeader(http.StatusRequestEntityTooLarge)
	return out.Result(), nil
}

func TestBulkCommandsThroughABodyLimit(t *testing.T) {
	inScene(t, 1, func(t *testing.T, s *scene) {
		file, saved := filepath.Join(t.TempDir(), "rows"), filepath.Join(t.TempDir(), "snapshot")
		random := rand.NewChaCha8([32]byte{})
		writeRows := func(n, size int) {
			var rows []byte
			for i := range n {
				value := make([]byte, size)
				random.Read(value)
				rows = fmt.Appendf(rows, `{"key":"%d","value_base64":%q}`+"\n", i, base64.StdEncoding.EncodeToString(value))
			}
			if err := os.WriteFile(file, rows, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		proxy := &bodyLimit{RoundTripper: s}
		expect := func(line string, want int, says string) {
			t.Helper()
			var out strings.Builder
			code := cliOver(proxy, &out, &out).run(t.Context(), append(strings.Fields(line), "--http-addr", "inside://localhost"))
			if code != want || !regexp.MustCompile(says).MatchString(out.String()) {
				t.Errorf("%s: got code %d, want %d and %q:\n%s", line, code, want, says, &out)
			}
		}
		writeRows(12, 100<<10)
		expect("kv import "+file, exitOK, "12 rows")
		expect("snapshot save "+saved, exitOK, "kv")
		expect("snapshot restore "+saved, exitOK, "12 keys had the same state")
		if n := proxy.refused.Load(); n > 0 {
			t.Errorf("got %d refusals, want batches that fit", n)
		}

		writeRows(1, 1<<20)
		expect("kv import "+file, exitFailed, "Next: .*client_max_body_size")
		s.do("cluster kv import " + file)
		expect("snapshot save --overwrite "+saved, exitOK, "kv")
		for range 2 { // the second finds the messages paused
			expect("snapshot restore "+saved, exitFailed, "Next: .*client_max_body_size.*cluster messages resume")
		}
	})
}

// slowPages is a member that takes a time for each page of any listing. Each has one item.
type slowPages struct {
	pages int
	delay time.Duration
}

func (m slowPages) RoundTrip(r *http.Request) (*http.Response, error) {
	select {
	case <-time.After(m.delay):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	last, _ := strconv.Atoi(r.URL.Query().Get("after")) // 0 for the first page
	key := strconv.Itoa(last + 1)
	next := key
	if last+1 == m.pages {
		next = ""
	}
	out := httptest.NewRecorder()
	json.NewEncoder(out).Encode(map[string]any{
		"next": next, "more": next != "",
		"items":    []api.Item{{Name: api.MakeName(key), Value: json.RawMessage(`{"value":"x"}`)}},
		"rows":     []map[string]any{{"key": key, "state": map[string]string{"value": "x"}}},
		"hits":     []api.Hit{{Name: api.MakeName(key)}},
		"runs":     []map[string]string{{"id": key}},
		"messages": []admin.Message{{}},
	})
	return out.Result(), nil
}

func TestWalksHaveATimeoutForEachPage(t *testing.T) {
	const pages = 150 // they take longer than any default timeout
	run := func(m slowPages, line string) (code int, stdout string) {
		var out, messages strings.Builder
		testenv.VirtualTime(t, func(t *testing.T) {
			args := append(strings.Fields(line), "--http-addr", "inside://m1", "--format", formatNDJSON)
			code = cliOver(m, &out, &messages).run(t.Context(), args)
		})
		return code, out.String()
	}
	slow := slowPages{pages, 5 * time.Second}
	if code, out := run(slow, "index find person age --count"); code != exitOK || out != fmt.Sprintln(pages) {
		t.Errorf("count: got code %d and %q, want %d", code, out, pages)
	}
	for _, line := range []string{"index find person age --limit 0", "actors list kv --limit 0", "kv export", "actors export kv",
		"workflow list --limit 0", "messages list --limit 0"} {
		if code, out := run(slow, line); code != exitOK || strings.Count(out, "\n") != pages {
			t.Errorf("%s: got code %d and %d lines, want %d", line, code, strings.Count(out, "\n"), pages)
		}
		if code, _ := run(slow, line+" --timeout 1m"); code == exitOK {
			t.Errorf("%s: got no error after the given --timeout", line)
		}
		if code, _ := run(slowPages{pages, time.Hour}, line); code == exitOK {
			t.Errorf("%s: got no error for a member that does not answer", line)
		}
	}
}

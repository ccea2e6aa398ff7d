package server

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"chainmail/server/api"
)

// runShop runs a command of a binary named shop, and returns everything that it printed.
func runShop(t *testing.T, p Program, args ...string) string {
	var out bytes.Buffer
	newCLI("shop", p, nil, &out, &out).run(t.Context(), args)
	return out.String()
}

// staleHint matches a hint that was not renamed.
func staleHint() *regexp.Regexp {
	names := `--\w+`
	for _, cmd := range newCLI("cluster", Program{}, nil, nil, nil).root().Commands() {
		names += "|" + cmd.Name()
	}
	return regexp.MustCompile(`\bcluster (` + names + `)\b`)
}

func TestHintsNameTheBinary(t *testing.T) {
	addr, _ := startAgent(t, "shop", exampleAgent+"--data-dir "+t.TempDir())
	outputs := map[string]string{}
	for _, line := range []string{
		"status", "status --format json", "health", "change plan --add x", "config example",
	} {
		outputs[line] = runShop(t, Program{}, strings.Fields(line+" --timeout 1s --http-addr "+addr)...)
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, path := range []string{
		"/v1/overview", "/v1/nothing", "/v1/indexes/kv/none", "/v1/actors/kv/k/get?timeout=50ms",
	} {
		resp, err := client.Get("http://" + addr + path)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		outputs[path] = string(body)
	}
	stale := staleHint()
	for source, got := range outputs {
		if stale.MatchString(got) || !strings.Contains(got, "shop ") {
			t.Errorf("%s: got %s, want hints that all name shop", source, got)
		}
	}
}

func TestDataIsNotRenamed(t *testing.T) {
	addr, _ := startAgent(t, "shop", "agent --dev --http-port 0 --cluster-port 0")
	t.Setenv("CLUSTER_HTTP_ADDR", addr)
	const text = "see cluster status"
	runShop(t, Program{}, "kv", "put", text, text)
	for _, args := range [][]string{
		{"kv", "get", text}, {"kv", "export"}, {"actors", "list", "kv"}, {"ring", "locate", "kv", text},
	} {
		if got := runShop(t, Program{}, args...); !strings.Contains(got, text) || strings.Contains(got, "shop") {
			t.Errorf("%q: got %q, want %q", args, got, text)
		}
	}
}

func TestApplicationErrorsAreNotRenamed(t *testing.T) {
	const text = "see cluster status"
	ofHandler := &api.Problem{Code: "handler-failed", Detail: text}
	for _, err := range []error{ofHandler, fromApplication(errors.New(text))} {
		var got strings.Builder
		c := newCLI("shop", Program{}, nil, &got, &got)
		c.explain(c.root(), err)
		if !strings.Contains(got.String(), text) {
			t.Errorf("got %q, want %q in it", &got, text)
		}
	}
}

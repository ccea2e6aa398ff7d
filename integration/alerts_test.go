package integration

import (
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// submatches returns the first group of each match, sorted and without repeats.
func submatches(pattern, text string) []string {
	all := map[string]bool{}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all[m[1]] = true
	}
	return slices.Sorted(maps.Keys(all))
}

// Each alert has a test that makes it fire, and a section in docs/operate/alerts.md.
func TestAlerts(t *testing.T) {
	rules, tests := readFile(t, "../deploy/alerts.yaml"), readFile(t, "../deploy/alerts_test.yaml")
	alerts := submatches(`alert: (\w+)`, rules)
	if fired := submatches(`alertname: (\w+)\n`, tests); !slices.Equal(fired, alerts) {
		t.Errorf("the alerts are %v, and deploy/alerts_test.yaml lets these fire: %v", alerts, fired)
	}
	if pages := submatches(`(?m)^## (\w+)$`, readFile(t, "../docs/operate/alerts.md")); !slices.Equal(pages, alerts) {
		t.Errorf("the alerts are %v, and docs/operate/alerts.md has sections for %v", alerts, pages)
	}
	for _, a := range alerts {
		if !strings.Contains(rules, "runbook: docs/operate/alerts.md#"+strings.ToLower(a)+"\n") {
			t.Errorf("the runbook of %s is not its section in docs/operate/alerts.md", a)
		}
	}
}

// Prometheus accepts the alerts and the queries of the dashboard, and each alert fires in its test.
func TestAlertsFire(t *testing.T) {
	promtool := testenv.Program(t, "promtool")
	queries := "groups:\n- name: dashboard\n  rules:\n"
	for i, q := range submatches(`"expr": ("(?:[^"\\]|\\.)*")`, readFile(t, "../deploy/grafana.json")) {
		queries += fmt.Sprintf("  - {record: query%d, expr: %s}\n", i, strings.ReplaceAll(q, "$__rate_interval", "1m"))
	}
	dashboard := filepath.Join(t.TempDir(), "dashboard.yaml")
	if err := os.WriteFile(dashboard, []byte(queries), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"check", "rules", "../deploy/alerts.yaml", dashboard},
		{"test", "rules", "../deploy/alerts_test.yaml"},
	} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

// A member has every metric that the alerts, the dashboard and the documents name.
func TestMetricsExist(t *testing.T) {
	testenv.SkipIfShort(t)
	const name = `\b(chainmail_[a-z0-9_]*[a-z0-9])\b`
	named := map[string][]string{}
	var docs []string
	for _, pattern := range []string{"../docs/*.md", "../docs/*/*.md", "../docs/*/*/*.md"} {
		files, _ := filepath.Glob(pattern)
		docs = append(docs, files...)
	}
	for _, file := range append(docs, "../README.md", "../deploy/README.md", "../deploy/alerts.yaml", "../deploy/grafana.json") {
		named[file] = submatches(name, readFile(t, file))
	}
	if len(named["../deploy/grafana.json"]) < 10 {
		t.Errorf("the dashboard has the metrics %q", named["../deploy/grafana.json"])
	}

	dir := t.TempDir()
	t.Chdir(dir)
	expect(t, nil, 0, "", "tls", "ca")
	expect(t, nil, 0, "", "tls", "cert", "me", "--role", "admin")
	c := startCluster(t, 3, process.Settings{Certs: dir, Store: "pebble", Extra: `backup { to = "` + dir + `/backups" }`})
	for key, file := range map[string]string{"CA": "ca.pem", "CERT": "me.pem", "KEY": "me-key.pem"} {
		t.Setenv("CLUSTER_"+key+"_FILE", file)
	}
	m := c.members[0]
	c.metric(m, "chainmail_raft_leader") // calls are counted from the first scrape on
	expect(t, nil, 0, "", "kv", "put", "greeting", "hello", "--http-addr", c.url(m))
	cl := c.clientOf(c.url(m))
	defer cl.Close()
	r, err := cl.Stream(waitContext(t), "/metrics")
	c.must(err)
	defer r.Close()
	metrics, err := io.ReadAll(r)
	c.must(err)
	has := submatches(name, string(metrics))
	// These need PostgreSQL, a type with Migrate, and a workflow.
	has = append(has, "chainmail_store_retries_total", "chainmail_old_states", "chainmail_workflow_events_total")
	for file, names := range named {
		for _, m := range names {
			if !slices.Contains(has, m) {
				t.Errorf("%s names %s, which a member does not have", file, m)
			}
		}
	}
}

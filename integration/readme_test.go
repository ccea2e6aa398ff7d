package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/testenv"
)

// maxCommands is how many commands the README may need for a cluster with mutual TLS.
const maxCommands = 14

// The commands of the README form a cluster of three with mutual TLS. They run as written there,
// except that they use other loopback addresses.
func TestReadmeCluster(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	commands := code(t, "../README.md", "A cluster", "sh")
	if n := strings.Count(commands, "\n"); n > maxCommands {
		t.Fatalf("README has %d commands, want at most %d", n, maxCommands)
	}
	network, dir := loopback(t), t.TempDir()
	script := strings.ReplaceAll(commands, "127.0.0.", network) +
		"for i in 1 2 3; do cluster --http-addr " + network + "$i:8620 status --wait-ready; done\n" +
		"cluster kv put greeting hello\ncluster kv get greeting\n"
	out, err := shell(t, dir, script, "CLUSTER_HTTP_ADDR="+network+"1:8620")
	if err != nil || !strings.Contains(out, "members     3, up 3") || !strings.Contains(out, "hello") {
		logs, _ := exec.Command("tail", "-n", "20", dir+"/a.log", dir+"/b.log", dir+"/c.log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
}

// maxLines is how many lines of Go the README may need for a cluster with an actor type of its own.
const maxLines = 80

// The README leads from an empty folder to an own actor type on three members, a caller that is not
// a member, and a replaced member. Its text runs as written there, except that the ports are others.
func TestReadmeOwnCluster(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	http, cluster := tenPorts(t), tenPorts(t)
	block := func(language string) string {
		text := code(t, "../README.md", "A cluster of your own in 15 minutes", language)
		return strings.NewReplacer("862", http, "863", cluster, "=../chainmail", "="+root).Replace(text)
	}
	program := block("go")
	if n := strings.Count(program, "\n"); n > maxLines {
		t.Fatalf("README has %d lines of Go, want at most %d", n, maxLines)
	}
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "bank"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "bank/main.go"), []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := shell(t, dir, block("sh")+watchOnce, "CLUSTER_HTTP_ADDR=127.0.0.1:"+http+"0")
	if err != nil || !strings.Contains(out, "\n10 <nil>\n") || !strings.Contains(out, "\n20 <nil>\n") ||
		!strings.Contains(out, "m0 m1 m3") || !strings.Contains(out, `"Balance":20`) {
		logs, _ := exec.Command("sh", "-c", "tail -n 20 "+dir+"/bank/*.log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
}

// watchOnce is the other terminal of the README, until it has shown something.
const watchOnce = `./bank watch account alice >watched &
until [ -s watched ]; do sleep 0.1; done
cat watched
`

// tenPorts returns the first digits of ten ports that only this test uses.
func tenPorts(t *testing.T) string {
	t.Helper()
	for {
		all, err := process.Addresses(1)
		if err != nil {
			t.Fatal(err)
		}
		first := all[0]
		if !strings.HasSuffix(first, "0") {
			continue
		}
		if all, err = process.Addresses(9); err != nil {
			t.Fatal(err)
		}
		ten := strings.TrimSuffix(first, "0")
		if all[8] == ten+"9" {
			return ten[strings.LastIndex(ten, ":")+1:]
		}
	}
}

package server

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"

	"chainmail"
)

// exampleAgent starts an agent from the unedited example file, on free ports.
const exampleAgent = "agent --config ../config.hcl.example --http-port 0 --cluster-port 0 "

// startAgent runs an agent of the named program until the test ends. It returns the address of its
// API, and its log.
func startAgent(t *testing.T, program, args string) (addr string, log *lines) {
	t.Helper()
	log = &lines{more: make(chan struct{})}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan int)
	go func() { ended <- newCLI(program, Program{}, nil, log, log).run(ctx, strings.Fields(args)) }()
	t.Cleanup(func() { stop(); <-ended })
	return log.wait(t, ` http=(127\.0\.0\.1:\d+)`)[1], log
}

func TestAgentFlagMistakesNameTheFlag(t *testing.T) {
	t.Setenv("CLUSTER_ID", "not/for/us")
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	_, port, _ := net.SplitHostPort(taken.Addr().String())
	n1 := exampleAgent + "--node-id n1 --data-dir " + t.TempDir()
	for _, x := range []struct {
		args string
		code int
		want string
	}{
		{n1, exitOK, "member is running: member=n1"},
		{n1 + " --node-id n2", exitFailed, "its own --node-id and --data-dir"},
		{n1 + " --http-port " + port, exitFailed, "another port with --http-port"},
		{n1 + " --cluster-port " + port, exitFailed, "or --cluster-port"},
		{n1 + " --data-dir ../config.hcl.example/d", exitFailed, "can write to with --data-dir"},
		{n1 + " --node-id a/b", exitUsage, "--node-id=a/b"},
		{n1 + " --http-port 70000", exitUsage, "--http-port=70000"},
		{n1 + " --http-port 7 --cluster-port 7", exitUsage, "must differ"},
		{n1 + " --join nowhere --join 127.0.0.1:1", exitUsage, "--join=[nowhere,127.0.0.1:1]"},
		{n1 + " --join 192.0.2.1:8621", exitUsage, "need certificates"},
		{n1 + " --node-id=", exitUsage, "--node-id is empty"},
		{n1 + " --data-dir=", exitUsage, "--data-dir is empty"},
		{n1 + " --join=", exitUsage, "--join is empty"},
		{"agent --dev --node-id d --http-port 0 --cluster-port 0", exitOK, "member is running: member=d "},
		{"agent --dev --http-port " + port, exitFailed, "another port with --http-port"},
		{"agent --dev --data-dir d", exitUsage, "--data-dir"},
		{"agent --dev --join 127.0.0.1:1", exitUsage, "--join"},
	} {
		var out bytes.Buffer
		code := run(t.Context(), strings.Fields(x.args+" --stop-on-stdin-eof"), strings.NewReader(""), &out, &out)
		if code != x.code || !strings.Contains(out.String(), x.want) {
			t.Errorf("%s: got code %d and %q, want %d and %q", x.args, code, &out, x.code, x.want)
		}
	}
}

func TestAgentFlagsSurviveReload(t *testing.T) {
	t.Setenv("CLUSTER_NODE_ID", "n1")
	_, log := startAgent(t, "cluster", exampleAgent+"--join 127.0.0.1:1 --data-dir "+t.TempDir())
	self, _ := os.FindProcess(os.Getpid())
	if err := self.Signal(syscall.SIGHUP); err != nil {
		t.Skip(err)
	}
	if got := log.wait(t, `(?s)member=n1.*configuration read again`)[0]; strings.Contains(got, "have changed") {
		t.Errorf("got a warning, want none:\n%s", got)
	}
}

func TestWrongPortIsNamed(t *testing.T) {
	web := httptest.NewServer(http.NotFoundHandler()) // it has no timeout that could end the handshake
	defer web.Close()
	addr, log := startAgent(t, "cluster", exampleAgent+"--join "+web.Listener.Addr().String()+" --data-dir "+t.TempDir())
	log.wait(t, "still looking for a cluster.*--join.* not the HTTP port")
	if code, out := ask(t, "status", "--http-addr", addr); code == exitOK || !strings.Contains(out, "not the HTTP port") {
		t.Errorf("got exit code %d and %q, want the wrong port of --join", code, out)
	}

	member, err := chainmail.Start(t.Context(), chainmail.Config{BindAddr: "127.0.0.1:0", Store: chainmail.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	for _, command := range []string{"status", "status --wait-ready", "kv put k v", "bootstrap --voter a=a:1"} {
		for _, scheme := range []string{"http://", "https://"} {
			code, out := ask(t, append(strings.Fields(command), "--timeout", "1h", "--http-addr", scheme+member.Addr())...)
			if code == exitOK || !strings.Contains(out, "is the cluster port") || !strings.Contains(out, "--http-addr") {
				t.Errorf("%s at %s: got exit code %d and %q, want the wrong port of --http-addr", command, scheme, code, out)
			}
		}
	}
}

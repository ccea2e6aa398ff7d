package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/peer"
	"chainmail/transport"
)

// visitor is a caller of both ports of a member.
type visitor struct{ HTTP, Cluster, Token, Key string }

const visitorVariable = "CHAINMAIL_TEST_VISITOR"

func (v visitor) get(ctx context.Context, path string) (status int, body string) {
	q, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+v.HTTP+path, nil)
	q.Close = true
	q.Header.Set("Authorization", "Bearer "+v.Token)
	resp, err := http.DefaultClient.Do(q)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

// visit returns a line for each thing that it tries.
func (v visitor) visit(ctx context.Context) (lines string) {
	for _, path := range []string{"/livez", "/metrics", "/v1/actors?type=kv"} {
		status, body := v.get(ctx, path)
		lines += fmt.Sprintf("%s %d %.600q\n", path, status, body)
	}
	cfg := client.Config{Members: []string{v.Cluster}, Token: v.Token}
	if v.Key != "" {
		cfg.ClusterKeys = [][]byte{[]byte(v.Key)}
	}
	ctx, done := context.WithTimeout(ctx, time.Minute)
	defer done()
	c, err := client.Dial(ctx, cfg)
	if err == nil {
		c.Close()
	}
	return lines + fmt.Sprintln("client:", err) + fmt.Sprintln("member:", v.askAsMember(ctx, cfg.ClusterKeys))
}

// anyPeer is the handler of a member that only dials.
type anyPeer struct{ transport.Handler }

func (anyPeer) Admit(transport.Identity, transport.Class) error { return nil }

// askAsMember makes the first request of a member that wants to join.
func (v visitor) askAsMember(ctx context.Context, keys [][]byte) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	own, err := transport.New(transport.Config{Listener: l, Handler: anyPeer{}, ClusterKeys: keys, OwnUserOnly: true,
		Identity: func() transport.Identity { return transport.Identity{Member: "visitor", Incarnation: 1} },
		Resolve:  func(string) (string, bool) { return "", false }})
	if err != nil {
		return err
	}
	defer own.Close()
	_, err = coordinator.RequestStatus.Call(ctx, member.Requests{Transport: own}.At(v.Cluster, ""), peer.None{})
	return err
}

// visitAs calls visit in a child process with the given uid.
func (v visitor) visitAs(t *testing.T, uid uint32) string {
	encoded, _ := json.Marshal(v)
	// Other users may not enter the directory of the test binary.
	child := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestOtherUserNeedsCredentials$")
	child.Dir = "/"
	child.Env = []string{visitorVariable + "=" + string(encoded)}
	child.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	out, err := child.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func TestOtherUserNeedsCredentials(t *testing.T) {
	if encoded := os.Getenv(visitorVariable); encoded != "" {
		var v visitor
		json.Unmarshal([]byte(encoded), &v)
		fmt.Print(v.visit(t.Context()))
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("only root can start a process as another user")
	}
	const stranger = 54321
	secret, scraper, dir := strings.Repeat("s", 32), strings.Repeat("m", 32), t.TempDir()
	keyFile, tokenFile := filepath.Join(dir, "key"), filepath.Join(dir, "tokens")
	os.WriteFile(keyFile, []byte(secret), 0o600)
	os.WriteFile(tokenFile, fmt.Appendf(nil, "operate %s\nmetrics sha256:%x", secret, api.HashToken(scraper)), 0o600)
	tokens := fmt.Sprintf("acl {\n token_file = %q\n}", tokenFile)
	const isClient, isMember = "client: <nil>", "member: <nil>"
	for name, x := range map[string]struct {
		config string
		with   visitor
		uid    uint32
		want   []string
	}{
		"own user": {"", visitor{}, 0, []string{"/metrics 200", "kv 200", isClient, isMember}},
		"other user": {"", visitor{}, stranger,
			[]string{"/livez 200", "/metrics 403", "kv 403", "uid 54321", "acl.token_file", "cluster_key_file"}},
		"key": {fmt.Sprintf("cluster_key_file = %q", keyFile), visitor{Key: secret}, stranger,
			[]string{"kv 403", isClient, isMember}},
		"token":    {tokens, visitor{Token: secret}, stranger, []string{"kv 200", isClient, "cluster_key_file"}},
		"scraper":  {tokens, visitor{Token: scraper}, stranger, []string{"/metrics 200", "kv 403"}},
		"insecure": {"tls {\n mode = \"insecure\"\n}", visitor{}, stranger, []string{"kv 200", isClient, isMember}},
	} {
		t.Run(name, func(t *testing.T) {
			v := x.with
			v.HTTP = readyAgent(t, x.config)
			var all struct{ Members []admin.Member }
			_, body := visitor{HTTP: v.HTTP, Token: secret}.get(t.Context(), "/v1/placement")
			if err := json.Unmarshal([]byte(body), &all); err != nil || len(all.Members) != 1 {
				t.Fatalf("got %s, %v, want one member", body, err)
			}
			v.Cluster = all.Members[0].Address
			got := v.visitAs(t, x.uid)
			for _, want := range x.want {
				if !strings.Contains(got, want) {
					t.Errorf("got\n%swant %q", got, want)
				}
			}
			for _, admitted := range []string{isClient, isMember} {
				if strings.Contains(got, admitted) && !slices.Contains(x.want, admitted) {
					t.Errorf("got\n%swant no %q", got, admitted)
				}
			}
		})
	}
}

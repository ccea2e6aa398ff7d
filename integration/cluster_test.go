package integration

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/cmd/cluster/demo/navaids"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/pki/certs"
	"chainmail/internal/process"
	"chainmail/internal/rows"
	"chainmail/internal/status"
	"chainmail/internal/test/testenv"
	"chainmail/internal/transfer"
	"chainmail/transport"
)

var raceBinary = flag.Bool("race-binary", false, "build the members with the race detector")

// binary is the path of the program under test, which is built once. ownBinary builds
// integration/internal/member, a program with its own actor types, when a test first needs it.
var (
	binary    string
	ownBinary func() (string, error)
)

func TestMain(m *testing.M) {
	flag.Parse()
	for _, variable := range os.Environ() { // they could point commands to a real cluster
		if name, _, _ := strings.Cut(variable, "="); process.IsClusterVariable(name) {
			os.Unsetenv(name)
		}
	}
	os.Exit(func() int {
		dir, err := os.MkdirTemp("", "cluster-integration-")
		if err != nil {
			fmt.Println(err)
			return 1
		}
		defer os.RemoveAll(dir)
		binary = filepath.Join(dir, "cluster")
		args := []string{"build", "-o", binary}
		if *raceBinary {
			args = append(args, "-race")
			os.Setenv("CGO_ENABLED", "1")
		}
		if testing.CoverMode() != "" { // for make cover
			args = append(args, "-cover", "-coverpkg=../...")
		}
		build := exec.Command("go", append(args, "chainmail/cmd/cluster")...)
		if out, err := build.CombinedOutput(); err != nil {
			fmt.Printf("build: %v\n%s", err, out)
			return 1
		}
		args[2] = filepath.Join(dir, "member")
		ownBinary = sync.OnceValues(func() (string, error) {
			out, err := exec.Command("go", append(args, "chainmail/integration/internal/member")...).CombinedOutput()
			if err != nil {
				err = fmt.Errorf("build: %w\n%s", err, out)
			}
			return args[2], err
		})
		return m.Run()
	}())
}

const waitTimeout = 2 * time.Minute

// callTimeout is the timeout of a call that must succeed, also on a busy machine.
const callTimeout = time.Minute

// cluster is the cluster of one test: member processes, a client, and a load whose answers are
// checked.
type cluster struct {
	t       *testing.T
	binary  string
	dir     string
	set     process.Settings
	members []*process.Member
	client  *api.Client
	load    *load.Load
	rows    []transfer.Record
	place   func(i int) *process.Place // where the i-th member runs; nil: on loopback
	tls     *tls.Config                // of the test's clients; nil: without TLS
	proxy   string                     // URL through which the load and the mailers call; "": none
}

// startCluster starts n members that form a cluster.
func startCluster(t *testing.T, n int, set process.Settings) *cluster {
	t.Helper()
	return startClusterWith(t, binary, n, set, nil)
}

func startClusterWith(t *testing.T, binary string, n int, set process.Settings, place func(int) *process.Place) *cluster {
	t.Helper()
	if set.Store == "" {
		set.Store = "memory"
	}
	c := &cluster{t: t, binary: binary, dir: t.TempDir(), set: set, place: place}
	if set.Certs != "" {
		c.tls = c.admin()
	}
	var addrs []string
	for range n {
		m := c.newMember()
		addrs = append(addrs, m.Cluster)
	}
	first := set
	first.Join, first.Expect = addrs, n
	if n%2 == 0 {
		first.Expect = n - 1
	}
	c.set.Join = addrs
	for i, m := range c.members {
		s := first
		if i >= first.Expect {
			s.Expect = 0
		}
		c.must(m.Configure(s))
		c.must(m.Start())
	}
	t.Cleanup(c.end)
	c.client = c.clientOf(c.endpoints()...)
	c.awaitRegistered(ids(c.members)...)
	if n > first.Expect {
		c.must(c.apply(admin.ChangeRequest{Add: ids(c.members[first.Expect:])}))
	}
	c.awaitReady(c.members...)
	return c
}

func (c *cluster) end() {
	if c.load != nil {
		c.load.Stop()
	}
	c.client.Close()
	for _, m := range c.members {
		if err := m.Stop(5 * time.Second); err != nil {
			c.t.Error(err)
		}
		// The member survives it, and a caller that polls just tries again.
		log, _ := os.ReadFile(m.Log()) // a member that has never started has none
		if _, trace, found := bytes.Cut(log, []byte("http handler has panicked")); found {
			c.t.Errorf("member %s: got a panic in an HTTP handler, want none%.2000s", m.ID, trace)
		}
		if c.t.Failed() {
			c.t.Logf("member %s said:\n%s", m.ID, m.Tail(3))
		}
	}
}

// wipe removes the data of a member that is not running.
func (c *cluster) wipe(m *process.Member) {
	c.t.Helper()
	if m.Running() {
		c.t.Fatalf("%s still runs, so its data cannot be removed", m.ID)
	}
	c.must(os.RemoveAll(m.Data()))
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// newMember creates a member and does not start it.
func (c *cluster) newMember() *process.Member {
	c.t.Helper()
	set := c.set
	if c.place != nil {
		set.Place = c.place(len(c.members))
	}
	m, err := process.New(c.binary, c.dir, fmt.Sprintf("m%d", len(c.members)+1), set)
	c.must(err)
	if set.Certs != "" {
		c.certificate(certs.Request{Role: transport.RoleMember, ID: m.ID})
	}
	c.members = append(c.members, m)
	return m
}

// join starts k more members and waits until they are registered.
func (c *cluster) join(k int) []*process.Member {
	c.t.Helper()
	var out []*process.Member
	for range k {
		m := c.newMember()
		c.must(m.Start())
		out = append(out, m)
	}
	c.awaitRegistered(ids(out)...)
	return out
}

func ids(ms []*process.Member) (out []string) {
	for _, m := range ms {
		out = append(out, m.ID)
	}
	return out
}

func (c *cluster) endpoints() (out []string) {
	for _, m := range c.members {
		if m.Running() {
			out = append(out, c.url(m))
		}
	}
	return out
}

// loadEndpoints returns the addresses that the load and the mailers call.
func (c *cluster) loadEndpoints() []string {
	if c.proxy != "" {
		return []string{c.proxy}
	}
	return c.endpoints()
}

// url returns the address of a member's API.
func (c *cluster) url(m *process.Member) string {
	if c.tls != nil {
		return "https://" + m.HTTP
	}
	return m.HTTP
}

// certificate creates a certificate that is signed by the CA of the test.
func (c *cluster) certificate(r certs.Request) *tls.Certificate {
	c.t.Helper()
	r.Cluster, r.Lifetime = cmp.Or(r.Cluster, transport.DefaultCluster), certs.CertLifetime
	dir := c.set.Certs
	if r.Role != transport.RoleMember || r.Cluster != transport.DefaultCluster {
		dir = c.t.TempDir() // not beside the members' certificates: a member may have the same id
	}
	files, err := certs.Create(dir, c.set.Certs, r)
	c.must(err)
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	c.must(err)
	return &pair
}

// admin returns the TLS configuration of a client that may do everything.
func (c *cluster) admin() *tls.Config {
	c.t.Helper()
	ca, err := os.ReadFile(certs.CA(c.set.Certs).Cert)
	c.must(err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	cert := c.certificate(certs.Request{Role: transport.RoleAdmin, ID: "admin"})
	return &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{*cert}}
}

// metric returns the value of a member's metric.
func (c *cluster) metric(m *process.Member, name string) (n float64) {
	c.t.Helper()
	cl := c.clientOf(c.url(m))
	defer cl.Close()
	c.until(m.ID+" tells "+name, func(ctx context.Context) (bool, string) {
		r, err := cl.Stream(ctx, "/metrics")
		if err != nil {
			return false, err.Error()
		}
		defer r.Close()
		lines := bufio.NewScanner(r)
		for lines.Scan() {
			if _, err := fmt.Sscanf(lines.Text(), name+" %g", &n); err == nil {
				return true, ""
			}
		}
		return false, fmt.Sprint("it is not there: ", lines.Err())
	})
	return n
}

func (c *cluster) clientOf(endpoints ...string) *api.Client {
	return api.NewClient(endpoints, c.set.Token, &http.Transport{TLSClientConfig: c.tls})
}

// waitContext returns a context that ends after waitTimeout.
func waitContext(t *testing.T) context.Context {
	ctx, done := context.WithTimeout(context.Background(), waitTimeout)
	t.Cleanup(done)
	return ctx
}

// until waits until f returns ok. If that takes too long, the test fails with why, which describes
// what f saw instead.
func (c *cluster) until(what string, f func(ctx context.Context) (ok bool, why string)) {
	c.t.Helper()
	ctx := waitContext(c.t)
	for {
		q, done := context.WithTimeout(ctx, 2*time.Second)
		ok, why := f(q)
		done()
		if ok {
			return
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			c.t.Fatalf("not within %s: %s; %s", waitTimeout, what, why)
		}
	}
}

func (c *cluster) placement() membership.Placement {
	c.t.Helper()
	p, err := api.GetPlacement.Call(waitContext(c.t), c.client, nil)
	c.must(err)
	return p
}

// awaitPlacement waits for a placement for which f returns true.
func (c *cluster) awaitPlacement(what string, f func(p *membership.Placement) bool) {
	c.t.Helper()
	c.until(what, func(ctx context.Context) (bool, string) {
		p, err := api.GetPlacement.Call(ctx, c.client, nil)
		return err == nil && f(&p), fmt.Sprint(p.String(), err)
	})
}

func (c *cluster) awaitRegistered(ids ...string) {
	c.t.Helper()
	c.awaitPlacement(fmt.Sprint(ids, " are registered"), func(p *membership.Placement) bool {
		return !slices.ContainsFunc(ids, func(id string) bool { m, ok := p.Member(id); return !ok || m.Incarnation == 0 })
	})
}

// awaitReady waits until members serve and hold their ranges, and ownership has settled.
func (c *cluster) awaitReady(ms ...*process.Member) {
	c.t.Helper()
	for _, m := range ms {
		cl := c.clientOf(c.url(m))
		c.until(m.ID+" is ready", func(ctx context.Context) (bool, string) {
			s, err := api.GetLocalStatus.Call(ctx, cl, nil)
			if err != nil || !s.Ready || len(s.Refilling)+len(s.Down) > 0 {
				return false, fmt.Sprintf("%+v %v", s, err)
			}
			members, err := api.ListMembers.Call(ctx, cl, nil)
			err = cmp.Or(err, status.CheckOwnership(members))
			return err == nil, fmt.Sprint(err)
		})
		cl.Close()
	}
}

// importRows writes the first k rows of navaids.csv to the cluster.
func (c *cluster) importRows(k int) {
	c.t.Helper()
	all, _, err := rows.Read(bytes.NewReader(navaids.CSV), "navaids.csv", "id")
	c.must(err)
	c.rows = all[:k]
	n, err := transfer.PutValues(waitContext(c.t), c.client, c.rows, time.Minute, func(int) {})
	if err != nil || n != k {
		c.t.Fatalf("%d rows imported: %v", n, err)
	}
}

// startLoad starts the load and waits until it runs.
func (c *cluster) startLoad() { c.t.Helper(); c.startLoadWithTimeout(callTimeout) }

func (c *cluster) startLoadWithTimeout(timeout time.Duration) {
	c.t.Helper()
	c.load = load.Start(c.t.Context(), load.Config{Endpoints: c.loadEndpoints(), Transport: &http.Transport{TLSClientConfig: c.tls},
		Token: c.set.Token, IsBalanced: c.proxy != "", Counters: 200, Rows: c.rows,
		Writers: 4, Readers: 4, Interval: testenv.ByTier(0, 3*time.Millisecond, time.Millisecond), Seed: 1, Deadline: timeout})
	c.awaitLoad(500)
}

// awaitLoad waits until the load has received n more answers.
func (c *cluster) awaitLoad(n int64) {
	c.t.Helper()
	want := c.load.Ops() + n
	c.until("the load goes on", func(context.Context) (bool, string) {
		return c.load.Ops() >= want, fmt.Sprintf("%d requests, %d errors", c.load.Ops(), c.load.Errors())
	})
}

// verifyLoad stops the load and checks all its answers. Callers may have seen errors only if
// errorsAllowed is true.
func (c *cluster) verifyLoad(errorsAllowed bool) load.Report {
	c.t.Helper()
	l := c.load
	c.load = nil
	l.Stop()
	r, err := l.Verify(waitContext(c.t), c.endpoints(), func(int) {})
	c.must(err)
	if r.Lost > 0 || r.WrongReads > 0 || r.Unanswered > 0 || r.Acknowledged == 0 || r.Verified != len(c.rows) {
		c.t.Errorf("%+v", r)
	}
	if len(r.Errors) > 0 && !errorsAllowed {
		c.t.Errorf("callers saw errors: %v %v", r.Errors, r.Examples)
	}
	c.t.Logf("%d writes and %d reads, errors %v", r.Acknowledged, r.Reads, r.Errors)
	return r
}

// submit starts a change.
func (c *cluster) submit(q admin.ChangeRequest) membership.Change {
	c.t.Helper()
	ch, err := c.client.Submit(waitContext(c.t), q)
	c.must(err)
	return ch
}

// awaitChange waits for the end of a change and returns its progress.
func (c *cluster) awaitChange(id string) admin.ChangeProgress {
	c.t.Helper()
	var p admin.ChangeProgress
	for step := "none"; step == "none" || p.Outcome == membership.Running; step = p.Step { // each step has its own timeout
		c.until("change "+id+" advances", func(ctx context.Context) (bool, string) {
			var err error
			p, err = c.client.Progress(ctx, id)
			return err == nil && (p.Outcome != membership.Running || p.Step != step), fmt.Sprint(p, p.Waiting, err)
		})
	}
	return p
}

// apply submits a change and waits until it is done.
func (c *cluster) apply(q admin.ChangeRequest) error {
	c.t.Helper()
	p := c.awaitChange(c.submit(q).ID)
	if p.Outcome != membership.Done {
		return fmt.Errorf("change %s is %s", p.ID, p.Outcome)
	}
	return nil
}

// awaitExit waits until the processes of ms have ended by themselves.
func (c *cluster) awaitExit(ms ...*process.Member) {
	c.t.Helper()
	for _, m := range ms {
		c.must(m.Wait(waitContext(c.t)))
	}
	c.client.SetEndpoints(c.endpoints())
}

// awaitStage waits until the placement is in stage s.
func (c *cluster) awaitStage(s membership.Stage) {
	c.t.Helper()
	c.awaitPlacement("stage "+s.String(), func(p *membership.Placement) bool { return p.Stage == s })
}

// leader returns the leader and another member of the ring.
func (c *cluster) leader() (leader, other *process.Member) {
	c.t.Helper()
	c.until("a leader is known", func(ctx context.Context) (bool, string) {
		s, err := api.GetLocalStatus.Call(ctx, c.client, nil)
		for _, m := range c.members {
			switch {
			case !m.Running():
			case m.ID == s.Leader:
				leader = m
			case membership.In(c.placement().Base, m.ID):
				other = m
			}
		}
		return leader != nil, fmt.Sprint(s.Leader, err)
	})
	return leader, other
}

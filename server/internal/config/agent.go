package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/rows"
	"chainmail/internal/textio"
	"chainmail/ring"
)

// Agent is a validated configuration, from which an agent can be started.
type Agent struct {
	Node             chainmail.Config // without a logger and actor types
	HTTPBind         string           // host:port
	PublicAddr       string           // host:port of the application's routes; "": they are not served
	LogLevel         hclog.Level
	LogJSON          bool
	LeaveOnTerminate bool          // SIGTERM leaves the cluster
	LeaveTimeout     time.Duration // budget for leaving on SIGTERM; 0: none
	HTTPConnections  int
	Prometheus       bool
	TokenFile        string
	ClusterKeyFile   string
	Hosts, Origins   []string // accepted by the HTTP API, besides the member's own
}

const (
	heartbeat = 2 * time.Second
	// minDownAfter is the minimum of down_after. A healthy member can be silent for a good part of
	// that time, because of GC pauses or an overloaded machine.
	minDownAfter = 300 * time.Millisecond
)

// Agent parses and validates f. It returns an error for invalid or contradictory settings.
func (f *File) Agent() (Agent, error) {
	p := parser{}
	a := Agent{
		Node: chainmail.Config{
			NodeID: f.NodeID, ClusterName: f.ClusterName, DataDir: f.DataDir, Zone: f.Zone, Weight: f.Weight,
			BindAddr: net.JoinHostPort(f.bindHost(), strconv.Itoa(f.Ports.Cluster)), Advertise: f.Advertise,
			BootstrapExpect: f.Server.BootstrapExpect, RetryJoin: f.Server.RetryJoin, NonVoter: f.Server.NonVoter,
			BootstrapFrom: f.Server.BootstrapFrom, BootstrapAsOf: p.instant("server.bootstrap_as_of", f.Server.BootstrapAsOf),
			IdempotencyRetention: p.duration("idempotency_retention", f.IdempotencyRetention),
			Replicas:             f.Ring.Replicas,
			Membership: chainmail.Membership{
				DownAfter:       p.duration("membership.down_after", f.Membership.DownAfter),
				RemoveDownAfter: p.duration("membership.remove_down_after", f.Membership.RemoveDownAfter),
				MaxVoters:       f.Membership.MaxVoters,
			},
			Raft: chainmail.Raft{Heartbeat: time.Duration(f.Raft.PerformanceMultiplier * float64(heartbeat)),
				SkipEntries: f.Raft.SkipEntries},
			Limits: chainmail.Limits{Queued: f.Limits.QueuedMessages, QueuedBytes: int(p.size("limits.queued_bytes", f.Limits.QueuedBytes)),
				Mailbox: f.Limits.Mailbox, State: int(p.size("limits.max_message", f.Limits.MaxMessage)),
				PendingPerAddress: f.Limits.PendingPerAddress,
				ClientConnections: f.Limits.ClientConnections, ClientCalls: f.Limits.ClientCalls,
				ClientBytes: int(p.size("limits.client_bytes", f.Limits.ClientBytes)), Memory: p.size("limits.memory", f.Limits.Memory)},
			Transfer: membership.Limits{Rate: p.size("transfer.rate_limit", f.Transfer.RateLimit), CPUPercent: f.Transfer.CPUPercent},
			Store:    f.Store.Backend, StoreDSN: f.Store.DSN,
			Backup: p.backup(f.Backup),
			TLS: chainmail.TLS{Mode: f.TLS.Mode, CAFile: f.TLS.CAFile, CertFile: f.TLS.CertFile, KeyFile: f.TLS.KeyFile,
				RevokedFile: f.TLS.RevokedFile, AnyRole: !f.TLS.VerifyRole},
		},
		HTTPBind:   net.JoinHostPort(f.httpHost(), strconv.Itoa(f.Ports.HTTP)),
		PublicAddr: f.PublicAddr,
		LogLevel:   hclog.LevelFromString(f.LogLevel), LogJSON: f.LogJSON,
		LeaveOnTerminate: p.leaves(f.Membership.LeaveOnTerminate, f.Store.Backend),
		LeaveTimeout:     p.duration("membership.leave_timeout", f.Membership.LeaveTimeout),
		HTTPConnections:  f.Limits.HTTPConnections,
		Prometheus:       f.Telemetry.Prometheus, TokenFile: f.ACL.TokenFile, ClusterKeyFile: f.ClusterKeyFile,
		Hosts: f.ACL.Hosts, Origins: f.ACL.Origins,
	}
	if a.Node.Membership.RemoveDownAfter == 0 {
		// In the file, 0 means never. In chainmail.Config, it would select the default.
		a.Node.Membership.RemoveDownAfter = -1
	}
	if p.err != nil {
		return a, p.err
	}
	if err := f.check(a); err != nil {
		return a, err
	}
	return a, a.Node.Check()
}

// httpHost returns the host that the HTTP API binds to. That is bindHost if bind_addr is a
// loopback address, or if TLS or tokens are configured. Otherwise it is 127.0.0.1.
func (f *File) httpHost() string {
	if f.TLS.CAFile != "" || f.ACL.TokenFile != "" || net.ParseIP(f.BindAddr).IsLoopback() {
		return f.bindHost()
	}
	return "127.0.0.1"
}

// bindHost returns the host that the member listens on: bind_addr, or its default. The default is
// all addresses if TLS is set up or explicitly switched off, and loopback otherwise.
func (f *File) bindHost() string {
	switch {
	case f.BindAddr != "":
		return f.BindAddr
	case f.TLS.CAFile != "" || f.TLS.Mode == chainmail.TLSInsecure:
		return "0.0.0.0"
	}
	return "127.0.0.1"
}

const minMultiplier, maxMultiplier = 0.05, 10

// check rejects invalid or contradictory settings. chainmail.Config.Check validates the rest.
func (f *File) check(a Agent) error {
	m := f.Raft.PerformanceMultiplier
	switch {
	case a.LogLevel == hclog.NoLevel:
		return fmt.Errorf(`unknown "log_level" %q; use trace, debug, info, warn, error or off`, f.LogLevel)
	case m < minMultiplier || m > maxMultiplier:
		return fmt.Errorf("raft.performance_multiplier is %v; %v to %v are allowed", m, minMultiplier, maxMultiplier)
	case f.Ports.HTTP < 0 || f.Ports.HTTP > 65535 || f.Ports.Cluster < 0 || f.Ports.Cluster > 65535:
		return fmt.Errorf("ports.http is %d and ports.cluster %d; 0 to 65535 are allowed", f.Ports.HTTP, f.Ports.Cluster)
	case f.Ports.HTTP != 0 && f.Ports.HTTP == f.Ports.Cluster:
		return fmt.Errorf("ports.http and ports.cluster are both %d; they must differ", f.Ports.HTTP)
	case f.Weight == 0: // Config takes 0 for the default, here and in the next case
		return fmt.Errorf(`"weight" is 0; 1 to %d are allowed`, ring.MaxWeight)
	case a.Node.IdempotencyRetention == 0:
		return errors.New(`"idempotency_retention" is 0; at least 1m is needed, because calls are retried`)
	case f.Ring.Replicas < 1:
		return fmt.Errorf("ring.replicas is %d; 1 to %d are allowed", f.Ring.Replicas, ring.MaxReplicas)
	case f.Membership.MaxVoters < 1:
		return fmt.Errorf("membership.max_voters is %d; at least 1 is needed", f.Membership.MaxVoters)
	case f.Limits.HTTPConnections < 1:
		return fmt.Errorf("limits.http_connections is %d; it must be at least 1", f.Limits.HTTPConnections)
	case a.Node.Limits.State < 1<<10 || a.Node.Limits.State > chainmail.MaxMessage:
		return fmt.Errorf("limits.max_message is %s; 1KiB to %d bytes are allowed", f.Limits.MaxMessage, chainmail.MaxMessage)
	case zeroLimit(a.Node.Limits) != "":
		return fmt.Errorf("limits.%s is 0; it must be at least 1", zeroLimit(a.Node.Limits))
	case a.Node.Membership.DownAfter < minDownAfter:
		return fmt.Errorf("membership.down_after is %s; at least %s are needed, or healthy members would lose their keys",
			a.Node.Membership.DownAfter, minDownAfter)
	}
	if a.PlainTokens() && !f.ACL.PlainTokens {
		return fmt.Errorf(`acl.token_file is set without a "tls" block, and the API would listen on %s, `+
			"where others could read the tokens; create certificates with `cluster tls ca` and `cluster tls cert`, "+
			`or set "bind_addr" to 127.0.0.1; to allow it anyway, set acl.plain_tokens = true`, a.HTTPBind)
	}
	if err := f.checkNames(); err != nil {
		return err
	}
	if err := f.ACL.check(); err != nil {
		return err
	}
	return f.checkAddresses()
}

// checkNames rejects names and paths that would be taken literally, but are hardly meant so. It does not
// correct them, because a member may have its data or its place in the ring under the literal one.
func (f *File) checkNames() error {
	for _, setting := range [][2]string{
		{"node_id", f.NodeID}, {"zone", f.Zone}, {"bind_addr", f.BindAddr}, {"advertise", f.Advertise},
		{"data_dir", f.DataDir}, {"cluster_key_file", f.ClusterKeyFile}, {"acl.token_file", f.ACL.TokenFile},
		{"tls.ca_file", f.TLS.CAFile}, {"tls.cert_file", f.TLS.CertFile}, {"tls.key_file", f.TLS.KeyFile},
		{"tls.revoked_file", f.TLS.RevokedFile},
	} {
		key, value := setting[0], setting[1]
		isPath := key == "data_dir" || strings.HasSuffix(key, "_file")
		switch {
		case value != strings.TrimSpace(value):
			return fmt.Errorf("%s is %q; remove the space around it", key, value)
		case isPath && (strings.HasPrefix(value, "~") || strings.HasPrefix(value, "$")):
			return fmt.Errorf(`%s is %q, which only a shell expands; write the whole path, or use "${env("HOME")}"`, key, value)
		}
	}
	return nil
}

// zeroLimit returns the name of the first setting in the block "limits" that is 0, or "". Such a
// setting is rejected, because a Node would silently use its default instead.
func zeroLimit(l chainmail.Limits) string {
	keys := []string{"queued_messages", "queued_bytes", "mailbox", "pending_per_address",
		"client_connections", "client_calls", "client_bytes"}
	values := []int{l.Queued, l.QueuedBytes, l.Mailbox, l.PendingPerAddress,
		l.ClientConnections, l.ClientCalls, l.ClientBytes}
	if i := slices.Index(values, 0); i >= 0 {
		return keys[i]
	}
	return ""
}

func (f *File) checkAddresses() error {
	if _, _, err := net.SplitHostPort(f.PublicAddr); err != nil && f.PublicAddr != "" {
		return fmt.Errorf(`"public_addr" is %q; write HOST:PORT, for example 127.0.0.1:8080`, f.PublicAddr)
	}
	// A colon means a port, unless it is part of an IPv6 address.
	if _, err := netip.ParseAddr(f.BindAddr); err != nil && strings.Contains(f.BindAddr, ":") {
		return fmt.Errorf(`"bind_addr" is %q; write a host name or an IP address, `+
			"and the ports in ports.cluster and ports.http", f.BindAddr)
	}
	wild := func(host string) bool { return net.ParseIP(host).IsUnspecified() }
	// Derive the advertised host as the member will, to recognize its own entry in retry_join.
	self := f.Advertise
	if host, _, err := net.SplitHostPort(self); err == nil {
		self = host
	}
	self = strings.Trim(self, "[]")
	if wild(self) {
		return fmt.Errorf(`the "advertise" address %s is a wildcard; write an address that others can dial`,
			f.Advertise)
	}
	if self == "" && !wild(f.bindHost()) {
		self = f.bindHost()
	} else if self == "" {
		self, _ = os.Hostname()
	}
	others := 0
	for _, a := range f.Server.RetryJoin {
		if err := coordinator.CheckSeed(a); err != nil {
			return fmt.Errorf("server.retry_join: %w", err)
		}
		if a != net.JoinHostPort(self, strconv.Itoa(f.Ports.Cluster)) {
			others++
		}
	}
	// With bootstrap_expect = 1, the member forms the cluster alone and needs no other address.
	if len(f.Server.RetryJoin) > 0 && others == 0 && f.Server.BootstrapExpect != 1 {
		return fmt.Errorf("server.retry_join lists only this member (%s); add the address of another member",
			f.Server.RetryJoin[0])
	}
	return nil
}

// parser parses the durations, sizes and other text settings of a configuration. It keeps the
// first error, so that the caller checks only once.
type parser struct{ err error }

func (p *parser) duration(key, value string) time.Duration {
	d, err := textio.ParseDuration(value)
	if (err != nil || d < 0) && p.err == nil {
		p.err = fmt.Errorf("%s is %q; write a duration, for example 5s, 100ms, 2m or 7d", key, value)
	}
	return d
}

func (p *parser) instant(key, value string) time.Time {
	t, ok := rows.ParseInstant(value)
	if !ok && value != "" && p.err == nil {
		p.err = fmt.Errorf("%s is %q; write a time with its zone, for example 2027-01-05T14:00:00Z", key, value)
	}
	return t
}

// backup parses the block backup. A zero in chainmail.Backup would select the default.
func (p *parser) backup(f *Backup) chainmail.Backup {
	b := chainmail.Backup{To: f.To, Every: p.duration("backup.every", f.Every), Full: p.duration("backup.full", f.Full),
		Keep: cmp.Or(p.duration("backup.keep", f.Keep), -1), Verify: p.duration("backup.verify", f.Verify)}
	switch {
	case p.err != nil:
	case b.Every == 0 || b.Full == 0:
		p.err = errors.New("backup.every and backup.full must not be 0; to make no backups, set backup.to to \"none\"")
	case f.To == "" && *f != *Default().Backup: // probably an unset variable
		p.err = errors.New("backup.to is empty, so no backups would be made; name a directory or s3://BUCKET/PREFIX")
	}
	return b
}

// leaves parses leave_on_terminate, and reports whether the member leaves the ring on SIGTERM.
// With "auto" it does so only if its copies are in memory, where they would be lost on exit.
func (p *parser) leaves(text, store string) bool {
	switch text {
	case "true", "false":
		return text == "true"
	case "auto":
		return store == chainmail.StoreMemory
	}
	if p.err == nil {
		p.err = fmt.Errorf("membership.leave_on_terminate is %q; use \"auto\", true or false", text)
	}
	return false
}

func (p *parser) size(key, text string) int64 {
	n, err := ParseSize(text)
	if err != nil && p.err == nil {
		p.err = fmt.Errorf("%s: %w", key, err)
	}
	return n
}

var units = []struct {
	name string
	size int64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"Ki", 1 << 10}, {"Mi", 1 << 20}, {"Gi", 1 << 30}, {"Ti", 1 << 40}, // as in Kubernetes
	{"kB", 1e3}, {"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1}, {"", 1},
}

// ParseSize parses a number of bytes, for example 64MiB, 2Gi, 1.5GB or 4096.
func ParseSize(text string) (int64, error) {
	for _, u := range units {
		num, ok := strings.CutSuffix(strings.TrimSpace(text), u.name)
		if !ok {
			continue
		}
		x, err := strconv.ParseFloat(strings.TrimSpace(num), 64)
		if err != nil || math.IsNaN(x) || x < 0 || x*float64(u.size) >= 1<<62 {
			break
		}
		return int64(x * float64(u.size)), nil
	}
	return 0, fmt.Errorf("%q is not a size; write 64MiB, 1GB or a number of bytes", text)
}

// FormatSize formats a number of bytes with a binary unit and at most one decimal. ParseSize
// accepts the result.
func FormatSize(n int64) string {
	for i := 3; i >= 0; i-- {
		if u := units[i]; n >= u.size {
			return strings.Replace(fmt.Sprintf("%.1f%s", float64(n)/float64(u.size), u.name), ".0", "", 1)
		}
	}
	return fmt.Sprintf("%dB", n)
}

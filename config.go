package chainmail

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/host"
	"chainmail/internal/disk"
	"chainmail/internal/dns"
	"chainmail/internal/founding"
	"chainmail/internal/logging"
	"chainmail/internal/machine"
	"chainmail/internal/pki"
	"chainmail/ring"
	"chainmail/rpc"
	"chainmail/transport"
)

// Config holds the settings of a Node. It needs DataDir or Dev. Other fields with the zero value take
// the defaults named below.
//
// Common settings are top-level fields, as in http.Server and tls.Config, so that a typical
// configuration is one short literal. Rarely changed settings are grouped in nested structs.
type Config struct {
	NodeID      string // member ID; default: generated once and saved in the file node-id in DataDir
	Version     string // version of your application; `cluster status`, `upgrade status` and the console show it
	ClusterName string // default "default"; members of a cluster with another name are refused
	DataDir     string // directory of the Raft log and the copies; required, unless Dev is set or Store is "memory"
	BindAddr    string // host:port of the transport; default 127.0.0.1:8621
	Advertise   string // host or host:port that others dial; default: the bound address
	HTTPAddr    string // address of the HTTP API as others reach it: host:port, or host:port/prefix; package httpapi serves it
	Zone        string // replicas prefer distinct zones
	Weight      int    // its part of the ring when it joins, relative to the others; default 1
	Dev         bool   // run a cluster of one member, in memory, on a free port

	BootstrapExpect int // bootstrap the cluster once this many members see each other; must be odd
	// BootstrapFrom names a snapshot with whose keys the cluster begins, if this member forms one. It is a file, or a
	// destination as in Backup.To. Give it to all founders, and each must be able to read it. They are not ready
	// until all have loaded their copies. See docs/operate/backup.md.
	BootstrapFrom string
	// BootstrapAsOf chooses the newest backup of that destination that had ended by then. The default is the newest.
	BootstrapAsOf time.Time
	// RetryJoin lists the seed addresses at which to find the cluster. Each is host:port of a
	// member's transport, dns:NAME:PORT for all addresses of a name, or srv:NAME for its SRV
	// records.
	RetryJoin []string
	NonVoter  bool // this member never becomes a Raft voter

	Replicas int // used only when the cluster is formed; default 3, or 1 with Dev

	Types []actor.Registered // the application's actor types; only members that register a type can own its keys
	// Dependencies are the values that handlers get from actor.Dependency, such as database handles.
	Dependencies []any

	// IdempotencyRetention is how long the outcome of a call with an idempotency key is kept; see
	// rpc.WithIdempotencyKey. The default is 24 hours. Use the same value on all members.
	IdempotencyRetention time.Duration

	Membership Membership
	Raft       Raft
	Limits     Limits
	Backup     Backup
	Transfer   admin.TransferLimits // used only when the cluster is formed
	Store      string               // StorePebble, which is the default, StorePostgres or StoreMemory
	StoreDSN   string               // the PostgreSQL database: a URL or key=value pairs, as for libpq
	TLS        TLS
	// ClusterKeys are shared secrets, of at least 32 bytes each, that authenticate members. A
	// member that has none of them is refused. A listener authenticates itself with the first key
	// and accepts any of them, so keys can be rotated one member at a time. Without TLS, they
	// protect against misconfiguration and casual access, but not against an attacker who can read
	// or modify the traffic.
	ClusterKeys [][]byte
	// AllowClient authorizes the requests of clients; see package client. It returns a function
	// that reports whether the client may call a method of an actor type, or nil if the client may
	// call nothing. It is called for each request and must be safe for concurrent use.
	//
	// certificate is "client/ID", with the ID from the client's certificate, or "" if the client
	// has no certificate. Clients do not need one if AllowClient is set. token is "" if the client
	// sent none.
	AllowClient func(certificate, token string) (may func(typ, method string) bool)

	// Logger receives the member's log output. Its handler decides which levels are logged. The
	// attribute "logger" names the component. By default, nothing is logged.
	Logger *slog.Logger
	// Outgoing interceptors wrap the calls made through this Node. Incoming interceptors wrap the
	// handlers that run on this member, wherever the call came from. The first in each list is the
	// outermost.
	Outgoing, Incoming []rpc.Interceptor
	// Spans receives tracing spans for the time that a message spends on this member outside its
	// handler. Only messages with metadata are traced; see actor.WithMetadata. It is called
	// synchronously and must not block.
	Spans func(Span)
	// OnRemoved is called once, when the Raft log records that this member has left on request.
	// That is final. The application should stop accepting requests before OnRemoved returns:
	// Node.Done is then closed, and calls made through the member are no longer answered.
	OnRemoved func(context.Context)

	// Workers is the number of goroutines that run the replication protocol. The default is half of
	// GOMAXPROCS, but at least 1.
	Workers int

	seams //lint:ignore U1000 machine.Of calls its unexported method
}

// Config embeds seams, so that the tests of this module can inject faults through machine.Of.
type seams = machine.Handle //lint:ignore U1000 as the field

// Span is a tracing span for one phase in the processing of a message. Name is one of:
//
//   - "waiting": the time at the caller's member until some member could accept the message, if
//     none could at first
//   - "held": the time from its arrival at the owner of its key until its handler could run
//   - "activation": the part of that time in which the key was being activated
//   - "commit": the time until a replica acknowledged the write; there is one Span per replica
//   - "confirm": the same for a read, until the replica had confirmed the state that was read
type Span struct {
	Name         string
	Member       string // the replica of a commit or confirmation, otherwise this member
	Type, Key    string
	Metadata     map[string]string
	Began, Ended time.Time
}

// tcp is the default machine.Network, which connects members over the operating system's TCP.
type tcp struct{ *dns.Dialer }

func (tcp) Listen(ctx context.Context, addr string) (net.Listener, error) {
	var lc net.ListenConfig
	return lc.Listen(ctx, "tcp", addr)
}

// Membership holds the settings for failure detection, automatic removal and Raft voters.
type Membership struct {
	DownAfter       time.Duration // other members take over a member's keys after it has been unreachable this long; default 1 s
	RemoveDownAfter time.Duration // a member that is down this long is removed; default 5 min; negative: never
	MaxVoters       int           // maximum number of Raft voters; default 5
}

// Raft holds the settings of the Raft log.
type Raft struct {
	Heartbeat   time.Duration // heartbeat timeout, and also the election timeout; default 2 s
	SkipEntries []uint64      // indexes of log entries to skip; the same on all members
}

// MaxMessage is the maximum size in bytes of a message, an answer, or a key's state. No member can
// be configured to allow more.
const MaxMessage = protocol.MaxStateBytes

// The transport must be able to carry the largest message between members. If it cannot, this line
// does not compile.
const _ = uint(transport.MaxPayload - protocol.MaxMessageBytes)

// TLS names the files of a member's certificate. Without them, members use plain TCP. That is
// allowed only if BindAddr, Advertise and RetryJoin are loopback addresses, so that no other
// machine can connect, or if Mode is TLSInsecure. In the first case, a member on Linux admits only
// its own user and root, and those who have Config.ClusterKeys or pass Config.AllowClient.
type TLS struct {
	Mode                      string // TLSInsecure, or "" to allow plain TCP only on loopback addresses
	CAFile, CertFile, KeyFile string
	RevokedFile               string // revocation list with lines `member ID` and `serial HEX`; reloaded every 2 s
	AnyRole                   bool   // also accept certificates signed by the CA that carry no role (member or client)

	// MaxConnectionAge is how long a connection between members is used before it is replaced, which
	// checks the certificates again. The default is 24 hours.
	MaxConnectionAge time.Duration
}

// TLSInsecure allows plain TCP on all addresses. Everybody who can connect can then read and change
// everything.
const TLSInsecure = "insecure"

// Values of Config.Store.
const (
	StorePebble   = "pebble"   // files in DataDir
	StorePostgres = "postgres" // the database of StoreDSN, with one schema for each member; import package engine/store/postgres, too
	// StoreMemory loses a key when all its replicas stop at once. Without a DataDir, the Raft log is in
	// memory too, and the cluster is lost if a majority of the voters stops.
	StoreMemory = "memory"
)

const (
	defaultBind = "127.0.0.1:8621"
	nodeIDFile  = "node-id"
)

// complete fills in the defaults of unset settings, and then validates the configuration.
func (c *Config) complete() error {
	if c.Dev {
		if c.DataDir != "" || len(c.RetryJoin) > 0 || c.BootstrapExpect > 0 {
			return errors.New(`config: "dev" runs one member in memory, and cannot be combined with "data_dir", ` +
				`"retry_join" or "bootstrap_expect"`)
		}
		c.BindAddr = cmp.Or(c.BindAddr, "127.0.0.1:0")
		c.Raft.Heartbeat = cmp.Or(c.Raft.Heartbeat, 100*time.Millisecond)
		c.Replicas = cmp.Or(c.Replicas, 1)
	}
	c.ClusterName = cmp.Or(c.ClusterName, transport.DefaultCluster)
	c.BindAddr = cmp.Or(c.BindAddr, defaultBind)
	c.Store = c.storeOrDefault()
	c.Weight = cmp.Or(c.Weight, 1)
	c.IdempotencyRetention = cmp.Or(c.IdempotencyRetention, dedup.DefaultRetention)
	c.Membership.DownAfter = cmp.Or(c.Membership.DownAfter, time.Second)
	c.Membership.RemoveDownAfter = cmp.Or(c.Membership.RemoveDownAfter, 5*time.Minute)
	return c.Check()
}

// storeOrDefault returns the store to use. A forgotten setting never selects memory, because nothing
// would show that until all keys are gone.
func (c *Config) storeOrDefault() string {
	if c.Dev {
		return cmp.Or(c.Store, StoreMemory)
	}
	return cmp.Or(c.Store, StorePebble)
}

// Check returns an error if settings are invalid or contradict each other. It reads no files.
func (c *Config) Check() error {
	bad := func(format string, args ...any) error { return fmt.Errorf("config: "+format, args...) }
	switch {
	case !slices.Contains([]string{"", StoreMemory, StorePebble, StorePostgres}, c.Store):
		return bad("store %q is not known; use %q, %q or %q", c.Store, StoreMemory, StorePebble, StorePostgres)
	case c.storeOrDefault() != StoreMemory && c.DataDir == "":
		return bad(`store %q needs "data_dir" (Config.DataDir); to keep nothing on disk, choose "dev" or the store %q`,
			c.storeOrDefault(), StoreMemory)
	case (c.Store == StorePostgres) != (c.StoreDSN != ""):
		return bad(`store %q requires "dsn", and no other store takes it`, StorePostgres)
	case c.Store == StorePostgres && store.Postgres == nil:
		return bad(`store %q is not part of this program; add this import to it: _ "chainmail/engine/store/postgres"`, StorePostgres)
	case c.BootstrapExpect < 0 || c.BootstrapExpect > 0 && c.BootstrapExpect%2 == 0:
		return bad(`"bootstrap_expect" is %d; use an odd number of voters, or 0`, c.BootstrapExpect)
	case c.BootstrapExpect > 1 && len(c.RetryJoin) == 0:
		return bad(`"bootstrap_expect" is %d but "retry_join" is empty: the members would never see each other`,
			c.BootstrapExpect)
	case strings.ContainsAny(c.NodeID, "/\x00 \t\n,=") || len(c.NodeID) > 64: // flags take lists of ID=ADDR
		return bad(`"node_id" is %q; at most 64 bytes without spaces, slashes, commas and equals signs are allowed`,
			c.NodeID)
	case c.Weight < 0 || c.Weight > ring.MaxWeight:
		return bad(`"weight" is %d; 1 to %d are allowed`, c.Weight, ring.MaxWeight)
	case membership.CheckLimits(c.Transfer) != nil:
		return bad("%v", membership.CheckLimits(c.Transfer))
	case c.Replicas < 0 || c.Replicas > ring.MaxReplicas:
		return bad(`"replicas" is %d; 1 to %d are allowed`, c.Replicas, ring.MaxReplicas)
	case c.IdempotencyRetention != 0 && c.IdempotencyRetention < time.Minute:
		return bad(`"idempotency_retention" is %s; at least 1m is needed, because calls are retried`,
			c.IdempotencyRetention)
	case c.Membership.RemoveDownAfter > 0 && c.Membership.RemoveDownAfter < c.Membership.DownAfter:
		return bad(`"remove_down_after" (%s) is less than "down_after" (%s)`,
			c.Membership.RemoveDownAfter, c.Membership.DownAfter)
	}
	if err := cmp.Or(c.Limits.check(), c.Backup.check()); err != nil {
		return err
	}
	if _, err := founding.NewSource(c.BootstrapFrom, c.BootstrapAsOf); err != nil {
		return bad(`"bootstrap_from": %w`, err)
	}
	for _, a := range c.RetryJoin {
		if err := coordinator.CheckSeed(a); err != nil {
			return bad(`"retry_join": %w`, err)
		}
	}
	for _, k := range c.ClusterKeys {
		if len(k) < transport.MinClusterKey {
			return bad("a cluster key is %d bytes; at least %d are needed", len(k), transport.MinClusterKey)
		}
	}
	types, err := host.TypesOf(c.Types)
	if err != nil {
		return err
	}
	for _, t := range types {
		if t.Durable && c.storeOrDefault() == StoreMemory {
			return bad("actor type %q is durable, but the store is %q; choose %q or %q", t.Name, StoreMemory, StorePebble, StorePostgres)
		}
	}
	return c.checkTLS()
}

// CheckFiles returns an error if one of the TLS files cannot be used, or if the certificate was
// not issued for NodeID. Unlike Start, it also rejects a certificate that is outside its validity
// period or not signed by a CA in the CA file. It also checks StoreDSN and Backup.To, which may
// name files.
func (c *Config) CheckFiles() error {
	if c.Store == StorePostgres {
		if err := store.Postgres.Check(c.StoreDSN); err != nil {
			return fmt.Errorf("store.dsn: %w", err)
		}
	}
	if _, err := c.Backup.open(""); err != nil { // it has no connection to close yet
		return err
	}
	secure, _, err := c.readFiles(c.NodeID)
	if err != nil || secure == nil {
		return err
	}
	if c.TLS.CertFile == "" {
		return c.checkTLS()
	}
	if err := pki.Verify(secure.Certificate(), secure.Roots(), time.Now()); err != nil {
		return fmt.Errorf("config: tls: %s: %w", c.TLS.CertFile, err)
	}
	return nil
}

// readFiles loads the TLS files and the revocation list, and checks that the certificate was
// issued for member id. An empty id skips that check. secure is nil if no certificate is
// configured.
func (c *Config) readFiles(id string) (secure *pki.Set, revoked *pki.Revoked, err error) {
	log := logging.New(c.Logger)
	mine := func(cert *x509.Certificate) error {
		if id == "" {
			return nil
		}
		if err := c.certificateRule().Check(cert, id); err != nil {
			return fmt.Errorf("%w; create one for this member with: cluster tls cert", err)
		}
		return nil
	}
	if c.TLS.CAFile != "" {
		secure, err = pki.Load(pki.Files{CA: c.TLS.CAFile, Cert: c.TLS.CertFile, Key: c.TLS.KeyFile}, mine, log)
		if err != nil {
			return nil, nil, err
		}
	}
	revoked, err = pki.ReadRevoked(c.TLS.RevokedFile, secure, log)
	return secure, revoked, err
}

// certificateRule returns the transport's TLS settings, without the certificates.
func (c *Config) certificateRule() *transport.TLS {
	return &transport.TLS{Cluster: cmp.Or(c.ClusterName, transport.DefaultCluster), AnyRole: c.TLS.AnyRole}
}

func (c *Config) checkTLS() error {
	t := c.TLS
	switch {
	case (t.CAFile == "") != (t.CertFile == "") || (t.CertFile == "") != (t.KeyFile == ""):
		return errors.New(`config: the "tls" block must set all of "ca_file", "cert_file" and "key_file"`)
	case t.Mode != "" && t.Mode != TLSInsecure:
		return fmt.Errorf("config: tls.mode %q is not known; leave it out or use %q", t.Mode, TLSInsecure)
	case t.Mode == TLSInsecure && t.CAFile != "":
		return fmt.Errorf("config: tls.mode is %q, but certificates are set; leave one of them out", t.Mode)
	case t.Mode == TLSInsecure || t.CAFile != "":
		return nil
	}
	for _, x := range []struct {
		what  string
		addrs []string
	}{{"bind_addr", []string{c.BindAddr}}, {"advertise", []string{c.Advertise}}, {"retry_join", c.RetryJoin}} {
		for _, a := range x.addrs {
			if a != "" && !loopback(a) {
				return fmt.Errorf("config: %s %s is not a loopback address, so members need certificates: "+
					"create them with `cluster tls ca` and `cluster tls cert`; "+
					"tls.mode = %q allows plain TCP, and everybody who can connect can then read and change everything",
					x.what, a, TLSInsecure)
			}
		}
	}
	return nil
}

// loopback reports whether addr, with or without a port, is a loopback address. Host names other
// than localhost are not resolved, because what they resolve to can change.
func loopback(addr string) bool {
	host := strings.Trim(addr, "[]")
	if h, _, err := net.SplitHostPort(addr); err == nil {
		host = h
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// nodeID returns the member's id: from the configuration, else from the data directory, else a new
// one. A new id is saved if there is a data directory.
func (c *Config) nodeID() (string, error) {
	if c.NodeID != "" {
		return c.NodeID, nil
	}
	var b [6]byte
	rand.Read(b[:])
	id := "n-" + hex.EncodeToString(b[:])
	if c.DataDir == "" {
		return id, nil
	}
	if err := disk.MkdirAll(c.DataDir, 0o700); err != nil {
		return "", err
	}
	path := filepath.Join(c.DataDir, nodeIDFile)
	// The file is empty if an earlier start failed to write it. That start never used its ID, so a
	// new one is safe.
	if old, err := savedID(path); old != "" || err != nil {
		return old, err
	}
	// If two processes start concurrently, each appends its ID, and both use the first line.
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(id + "\n")
	if err := errors.Join(err, f.Sync(), f.Close(), disk.SyncDir(c.DataDir)); err != nil {
		return "", err
	}
	return savedID(path)
}

// savedID returns the first line of the file with the member's id, or "" if there is none.
func savedID(path string) (string, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	id, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
	id = strings.TrimSpace(id)
	if !utf8.ValidString(id) || strings.ContainsFunc(id, unicode.IsControl) {
		return "", fmt.Errorf(`%s is damaged; write the member's ID into it, or set "node_id"; see: cluster members`,
			path)
	}
	return id, err
}

// advertised returns the address at which other members reach this one. l is the member's listener.
func (c *Config) advertised(l net.Listener) (string, error) {
	_, port, err := net.SplitHostPort(l.Addr().String())
	if err != nil {
		return "", err
	}
	adv := c.Advertise
	if adv == "" {
		host, _, err := net.SplitHostPort(c.BindAddr)
		if err != nil {
			return "", err
		}
		if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
			if host, err = os.Hostname(); err != nil {
				return "", err
			}
		}
		adv = host
	}
	if host, ownPort, err := net.SplitHostPort(adv); err == nil {
		adv = host
		port = ownPort
	}
	adv = strings.Trim(adv, "[]") // an IPv6 address without a port may have brackets too
	if ip := net.ParseIP(adv); ip != nil && ip.IsUnspecified() {
		return "", fmt.Errorf(`config: the "advertise" address %s is a wildcard; set an address that others can dial`,
			adv)
	}
	return net.JoinHostPort(adv, port), nil
}

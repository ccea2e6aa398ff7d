package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/actor/counter"
	"chainmail/actor/kv"
	"chainmail/internal/actors/calls"
	"chainmail/internal/logging"
	"chainmail/internal/pki"
	"chainmail/rpc"
	"chainmail/transport"
)

// Config configures a Client. Only Members is required.
type Config struct {
	// Members are seed addresses: the host:port of the cluster port of some members. The client
	// discovers the other members through them.
	Members     []string
	ClusterName string // as in the certificates; default "default"
	// ClusterID is the ID that `cluster status` shows. If it is set, members of other clusters are
	// ignored. Otherwise Dial fails if Members belong to several clusters. Either way, a Client
	// never switches clusters. Its calls are rejected if all addresses that it knows answer for a
	// different cluster.
	ClusterID string
	TLS       TLS
	// Token authenticates the client in place of a certificate, if the members have a token file.
	Token string
	// ClusterKeys has the cluster key, if the members have one.
	ClusterKeys [][]byte
	Dial        func(ctx context.Context, addr string) (net.Conn, error) // default: TCP
	Logger      *slog.Logger                                             // default: nothing is logged
	// Outgoing are interceptors that wrap each call of this client. The first is the outermost.
	Outgoing []rpc.Interceptor
}

// ConfigFromEnv returns the configuration in the environment. CLUSTER_MEMBERS has the seed addresses,
// separated by commas; the default is 127.0.0.1:8621. CLUSTER_TOKEN, CLUSTER_CA_FILE, CLUSTER_CERT_FILE and
// CLUSTER_KEY_FILE are those of the command line, but the certificate needs the role "client".
// CLUSTER_CLUSTER_NAME sets ClusterName. All other fields are zero.
func ConfigFromEnv() Config {
	return Config{
		Members:     strings.Fields(strings.ReplaceAll(cmp.Or(os.Getenv("CLUSTER_MEMBERS"), "127.0.0.1:8621"), ",", " ")),
		Token:       strings.TrimSpace(os.Getenv("CLUSTER_TOKEN")),
		ClusterName: os.Getenv("CLUSTER_CLUSTER_NAME"),
		TLS: TLS{
			CAFile: os.Getenv("CLUSTER_CA_FILE"), CertFile: os.Getenv("CLUSTER_CERT_FILE"), KeyFile: os.Getenv("CLUSTER_KEY_FILE"),
		},
	}
}

// TLS configures a client's encrypted connections: it names the PEM files of the CA and of a
// certificate with the role "client". They are reloaded when they change. With a Token, only
// CAFile is needed. If TLS is the zero value, the client uses plain TCP, which members with
// certificates refuse.
type TLS struct {
	CAFile, CertFile, KeyFile string
	AnyRole                   bool // as on members: accept certificates of the CA that name no role
}

// Client makes calls to the actors of a cluster. It may be used from any goroutine.
type Client struct {
	handle
	members *members
}

type handle = calls.Handle

// A Client can be used as an actor.Asker, like a member.
var _ actor.Asker = (*Client)(nil)

// dialTimeout leaves time for a name lookup that waits 5 s for a dead name server.
const dialTimeout = 10 * time.Second

// Dial connects to a cluster. It returns once a member has sent the placement. If ctx has no
// deadline, it times out after 10 seconds.
func Dial(ctx context.Context, cfg Config) (*Client, error) {
	if len(cfg.Members) == 0 {
		return nil, errors.New("client: the configuration names no member")
	}
	cfg.ClusterName = cmp.Or(cfg.ClusterName, transport.DefaultCluster)
	tc := transport.Config{Dial: cfg.Dial, ClusterKeys: cfg.ClusterKeys, Watches: calls.KindWatch}
	tc.Logger = logging.Sampled(logging.New(cfg.Logger))
	if len(cfg.Token) > calls.MaxToken {
		return nil, fmt.Errorf("client: the token is %d bytes; at most %d are allowed", len(cfg.Token), calls.MaxToken)
	}
	name, err := cfg.readTLS(&tc)
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	m, err := connect(name, cfg, tc)
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	if _, bound := ctx.Deadline(); !bound {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, dialTimeout)
		defer done()
	}
	if err := m.find(ctx); err != nil {
		m.close()
		return nil, fmt.Errorf("client: find the cluster %s through %v, which must be cluster ports: %w",
			cfg.ClusterName, cfg.Members, err)
	}
	caller := &calls.Caller{Self: name, Router: m, Placements: m, Closed: m.ctx, Outgoing: cfg.Outgoing}
	return &Client{calls.Via(caller), m}, nil
}

// readTLS loads the TLS files into tc, and returns the client's name from its certificate. Without
// a certificate, or with AnyRole, it returns a placeholder name.
func (c *Config) readTLS(tc *transport.Config) (name string, err error) {
	const anyName = "client"
	if c.TLS == (TLS{}) {
		return anyName, nil
	}
	nameOf := func(cert *x509.Certificate) (string, error) {
		if c.TLS.AnyRole {
			return anyName, nil
		}
		return transport.ClientID(cert, c.ClusterName)
	}
	check := func(cert *x509.Certificate) error { _, err := nameOf(cert); return err }
	set, err := pki.Load(pki.Files{CA: c.TLS.CAFile, Cert: c.TLS.CertFile, Key: c.TLS.KeyFile}, check, logging.New(c.Logger))
	if err != nil {
		return "", err
	}
	tc.TLS = &transport.TLS{Cluster: c.ClusterName, Roots: set.Roots, Certificate: set.Certificate, AnyRole: c.TLS.AnyRole}
	if c.TLS.CertFile == "" {
		tc.TLS.Certificate = func() *tls.Certificate { return new(tls.Certificate) }
		return anyName, nil
	}
	return nameOf(set.Certificate().Leaf)
}

// Close closes the connections. Calls that are not answered yet fail, and their outcome is unknown.
func (c *Client) Close() error {
	calls.Of(c).(*calls.Caller).Drain()
	return c.members.close()
}

// Invoke sends an encoded message to its actor and waits for the answer, like chainmail.Node.Invoke.
func (c *Client) Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error) {
	return c.handle.Invoke(ctx, r)
}

// Tell sends an encoded message to its actor and does not wait for it to run. It waits until a member
// has accepted the message. The message is delivered at most once. After an error, which is an
// *rpc.Error or rpc.ErrClosed, the message was not sent.
func (c *Client) Tell(ctx context.Context, r rpc.Request) error { return c.handle.Tell(ctx, r) }

// KV returns the client of the built-in actor type kv.
func (c *Client) KV() kv.Client { return kv.New(c) }

// Counter returns the client of the built-in actor type counter.
func (c *Client) Counter() counter.Client { return counter.New(c) }

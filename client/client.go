package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"chainmail/actor"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
	"chainmail/internal/credentials"
	"chainmail/internal/logging"
	"chainmail/internal/remote"
	"chainmail/transport"
)

// Config has the settings of a Client. Only Members is needed.
type Config struct {
	// Members are the addresses of some members, host:port of their cluster port. They are used to
	// find the others.
	Members     []string
	ClusterName string // as in the certificates; default "default"
	// ClusterID is the ID that `cluster status` shows. If it is set, members of other clusters are
	// ignored. Otherwise Dial fails if Members belong to several clusters. Either way, a Client stays
	// with one cluster. Its calls are rejected when all of Members belong to another one.
	ClusterID string
	TLS       TLS
	// Token replaces the certificate if the members have a token file.
	Token string
	// ClusterKeys has the cluster key, if the members have one.
	ClusterKeys [][]byte
	Dial        func(ctx context.Context, addr string) (net.Conn, error) // default: TCP
	Logger      *slog.Logger                                             // default: nothing is logged
	// Outgoing run around the calls of this client. The first one is the outermost.
	Outgoing []actor.Interceptor
}

// TLS names the files of a certificate with the role client, in PEM format. They are read again
// when they change. With a Token, only CAFile is needed. Without any, the client uses plain TCP,
// which members with certificates refuse.
type TLS struct {
	CAFile, CertFile, KeyFile string
	AnyRole                   bool // as at the members: certificates of the CA need not name a role
}

// Client makes calls to the actors of a cluster. It may be used from any goroutine.
type Client struct {
	calls   *calls.Caller
	members *members
}

// A Client can be used wherever a member can.
var _ actor.Asker = (*Client)(nil)

// Dial connects to a cluster. It returns when a member has sent the placement. If ctx has no
// deadline, it waits 5 seconds.
func Dial(ctx context.Context, cfg Config) (*Client, error) {
	if len(cfg.Members) == 0 {
		return nil, errors.New("client: the configuration names no member")
	}
	if cfg.ClusterName == "" {
		cfg.ClusterName = transport.DefaultCluster
	}
	tc := transport.Config{Dial: cfg.Dial, ClusterKeys: cfg.ClusterKeys, Watches: remote.Watch}
	tc.Logger = logging.Sampled(logging.New(cfg.Logger))
	if len(cfg.Token) > remote.MaxToken {
		return nil, fmt.Errorf("client: the token has %d bytes; at most %d are allowed", len(cfg.Token), remote.MaxToken)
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
		ctx, done = context.WithTimeout(ctx, core.DefaultTimeout)
		defer done()
	}
	if err := m.find(ctx); err != nil {
		m.close()
		return nil, fmt.Errorf("client: find the cluster %s through %v: %w", cfg.ClusterName, cfg.Members, err)
	}
	builtin := kinds.Builtin()
	return &Client{members: m, calls: &calls.Caller{Config: calls.Config{
		Self: name, Engine: m, CopiesBody: true, Placement: m.placement, Closed: m.ctx, Outgoing: cfg.Outgoing,
		Knows:      func(typ string) bool { return builtin[typ] != nil },
		State:      func() int { return core.MaxStateBytes }, // the members have limits of their own
		Closing:    func() bool { return m.ctx.Err() != nil },
		Overloaded: func(core.Key, string) string { return "" },
	}}}, nil
}

// readTLS reads the files of the certificate, and returns the name of the client in it. Without a
// certificate, the client needs no name.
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
	set, err := credentials.Load(credentials.Files{CA: c.TLS.CAFile, Cert: c.TLS.CertFile, Key: c.TLS.KeyFile}, check, logging.New(c.Logger))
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
func (c *Client) Close() error { return c.members.close() }

// AskActor sends a message to an actor and waits for the answer. The typed methods of package actor
// use it; applications call those instead. The error is an *Error, or ErrClosed.
func (c *Client) AskActor(ctx context.Context, call actor.Call) ([]byte, error) {
	return c.calls.AskActor(ctx, call)
}

// TellActor sends a message to an actor and does not wait for it to run. It waits until a member
// has accepted the message. The message is delivered at most once. After an error, which is an
// *Error or ErrClosed, the message was not sent.
func (c *Client) TellActor(ctx context.Context, call actor.Call) error {
	return c.calls.TellActor(ctx, call)
}

// KV returns the client of the built-in actor type kv.
func (c *Client) KV() calls.KV { return c.calls.KV() }

// Counter returns the client of the built-in actor type counter.
func (c *Client) Counter() calls.Counter { return c.calls.Counter() }

// Error is the error of a failed call. errors.Is finds its class, which tells whether the message
// was run.
type Error = calls.Error

// Classes of errors. They are the errors of package chainmail with the same names, which describes
// them.
var (
	ErrUnavailable    = calls.ErrUnavailable
	ErrUnknownOutcome = calls.ErrUnknownOutcome
	ErrOverloaded     = calls.ErrOverloaded
	ErrRejected       = calls.ErrRejected
	ErrKeyReused      = calls.ErrKeyReused
	ErrFailed         = calls.ErrFailed
	ErrClosed         = calls.ErrClosed
	ErrNotFound       = calls.ErrNotFound
	ErrStampMismatch  = calls.ErrStampMismatch
	ErrCompacted      = calls.ErrCompacted
)

// ReadLocal and Once are options for calls, as in package chainmail.
var (
	ReadLocal = calls.ReadLocal
	Once      = calls.Once
)

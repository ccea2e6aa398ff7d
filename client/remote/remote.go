// Package remote changes and steers a cluster from a process that is not a member, such as an autoscaler.
// Its Coordinator has the methods of chainmail.Node.Coordinator, and uses the HTTP API as the `cluster`
// command does. To call actors, use package client.
package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"os"
	"strings"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/internal/api"
)

// Config configures a Coordinator. Only Addrs is required. Changed files take effect without a new Dial.
type Config struct {
	// Addrs are the addresses of members' HTTP APIs, or of a proxy. Each is host:port or a URL. If none
	// answers, the Coordinator asks the other members that it knows.
	Addrs []string
	// CAFile is the CA that signed the API's certificate. With it, host:port means HTTPS.
	CAFile string
	// CertFile and KeyFile are a certificate with the role "admin", and its key.
	CertFile, KeyFile string
	// Token authenticates in place of a certificate. Methods that change nothing need the right "read", and the
	// others "operate".
	Token     string
	TokenFile string                                                   // overrides Token
	Dial      func(ctx context.Context, addr string) (net.Conn, error) // default: TCP
}

// ConfigFromEnv returns the configuration that the command would take from the environment: CLUSTER_HTTP_ADDR,
// CLUSTER_CA_FILE, CLUSTER_CERT_FILE, CLUSTER_KEY_FILE, CLUSTER_TOKEN and CLUSTER_TOKEN_FILE. Addresses are
// separated by commas; the default is 127.0.0.1:8620.
func ConfigFromEnv() Config {
	return Config{
		Addrs:  strings.Fields(strings.ReplaceAll(cmp.Or(os.Getenv("CLUSTER_HTTP_ADDR"), "127.0.0.1:8620"), ",", " ")),
		CAFile: os.Getenv("CLUSTER_CA_FILE"), CertFile: os.Getenv("CLUSTER_CERT_FILE"), KeyFile: os.Getenv("CLUSTER_KEY_FILE"),
		Token: os.Getenv("CLUSTER_TOKEN"), TokenFile: os.Getenv("CLUSTER_TOKEN_FILE"),
	}
}

// Coordinator is a chainmail.Coordinator in another process. It is safe for concurrent use.
type Coordinator struct{ link *link }

var _ chainmail.Coordinator = (*Coordinator)(nil)

var fieldNames = strings.NewReplacer("--ca-file", "CAFile", "--cert-file", "CertFile", "--key-file", "KeyFile",
	"--token-file", "TokenFile", "--token", "Token")

// Dial connects to a cluster. It returns once a member has sent the placement. It fails at once if no
// address accepts the connection or the credentials.
func Dial(ctx context.Context, cfg Config) (*Coordinator, error) {
	if len(cfg.Addrs) == 0 {
		return nil, errors.New("remote: Config.Addrs is empty; name the HTTP API of a member")
	}
	t := &http.Transport{}
	if cfg.Dial != nil {
		t.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) { return cfg.Dial(ctx, addr) }
	}
	client, err := api.Access{Addrs: cfg.Addrs, CAFile: cfg.CAFile, CertFile: cfg.CertFile, KeyFile: cfg.KeyFile,
		Token: cfg.Token, TokenFile: cfg.TokenFile, Names: fieldNames}.NewClient(t)
	if err != nil {
		return nil, fmt.Errorf("remote: %w", err)
	}
	l, err := connect(ctx, client)
	if err != nil {
		return nil, fmt.Errorf("remote: find a cluster at %s: %w", strings.Join(cfg.Addrs, ", "), err)
	}
	return &Coordinator{l}, nil
}

// Close ends the calls that are running, whose errors match rpc.ErrClosed. A submitted change continues.
func (c *Coordinator) Close() error {
	c.link.close()
	return nil
}

// Plan implements [chainmail.Coordinator].
func (c *Coordinator) Plan(ctx context.Context, q admin.ChangeRequest) (plan admin.ChangePlan, err error) {
	err = c.link.read(ctx, func(ctx context.Context) (err error) {
		plan, err = api.PlanChange.Call(ctx, c.link.api, q)
		return err
	})
	return plan, err
}

// Submit implements [chainmail.Coordinator].
func (c *Coordinator) Submit(ctx context.Context, q admin.ChangeRequest) (change admin.Change, err error) {
	q.Key = cmp.Or(q.Key, coordinator.NewKey()) // one for all attempts
	// The change may remove every member that this client knows.
	if _, err := c.link.placement(ctx, 0); err != nil {
		return change, err
	}
	err = c.link.write(ctx, func(ctx context.Context) (err error) {
		change, err = c.link.api.Submit(ctx, q)
		return err
	})
	return change, err
}

// Wait implements [chainmail.Coordinator].
func (c *Coordinator) Wait(ctx context.Context, id string) (admin.Change, error) {
	first, err := c.Progress(ctx, id)
	if err != nil {
		return admin.Change{}, err
	}
	return coordinator.AwaitGoal(ctx, c.link, first.Change)
}

// Progress implements [chainmail.Coordinator].
func (c *Coordinator) Progress(ctx context.Context, id string) (progress admin.ChangeProgress, err error) {
	err = c.link.read(ctx, func(ctx context.Context) (err error) {
		progress, err = c.link.api.Progress(ctx, id)
		return err
	})
	return progress, err
}

// Abort implements [chainmail.Coordinator].
func (c *Coordinator) Abort(ctx context.Context, id string) (change admin.Change, err error) {
	meant, err := c.Progress(ctx, id) // a later attempt must not abort the next change
	if err != nil {
		return change, err
	}
	err = c.link.write(ctx, func(ctx context.Context) (err error) {
		change, err = api.SteerChange.At(meant.ID+":abort").Call(ctx, c.link.api, nil)
		return err
	})
	return change, err
}

// Cordon implements [chainmail.Coordinator].
func (c *Coordinator) Cordon(ctx context.Context, member string) error {
	return c.link.write(ctx, func(ctx context.Context) error { return c.link.api.Cordon(ctx, member) })
}

// Uncordon implements [chainmail.Coordinator].
func (c *Coordinator) Uncordon(ctx context.Context, member string) error {
	return c.link.write(ctx, func(ctx context.Context) error { return c.link.api.Uncordon(ctx, member) })
}

// SetOwner implements [chainmail.Coordinator].
func (c *Coordinator) SetOwner(ctx context.Context, typ, key, member string) error {
	return c.link.write(ctx, func(ctx context.Context) error { return c.link.api.SetOwner(ctx, typ, key, member) })
}

// DisableBalancer implements [chainmail.Coordinator].
func (c *Coordinator) DisableBalancer(ctx context.Context) error {
	return c.link.write(ctx, c.link.api.DisableBalancer)
}

// EnableBalancer implements [chainmail.Coordinator].
func (c *Coordinator) EnableBalancer(ctx context.Context) error {
	return c.link.write(ctx, c.link.api.EnableBalancer)
}

// Usage implements [chainmail.Coordinator].
func (c *Coordinator) Usage(ctx context.Context) (usage admin.Usage, err error) {
	err = c.link.read(ctx, func(ctx context.Context) (err error) {
		usage, err = api.GetUsage.Call(ctx, c.link.api, nil)
		return err
	})
	return usage, err
}

// Placement implements [chainmail.Coordinator].
func (c *Coordinator) Placement(ctx context.Context) (admin.Placement, error) {
	p, err := c.link.placement(ctx, 0)
	if err != nil {
		return admin.Placement{}, err
	}
	return p.Describe()
}

// Follow implements [chainmail.Coordinator].
func (c *Coordinator) Follow(ctx context.Context) iter.Seq2[admin.Placement, error] {
	return coordinator.Follow(ctx, c.link)
}

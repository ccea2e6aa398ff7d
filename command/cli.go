package command

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"reflect"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"chainmail/admin"
	"chainmail/command/internal/subcommand"
	"chainmail/internal/api"
	"chainmail/internal/host"
	"chainmail/internal/upgrade"
)

// version is set by the linker for releases: -ldflags "-X chainmail/command.version=1.2.3".
var version = "dev"

// cli holds what all commands share: streams, global flags and the API client's settings. Each
// command is a method.
type cli struct {
	name      string // name of the binary
	program   Program
	types     []*host.Type // of program
	in        io.Reader
	out, talk io.Writer         // stdout for data, stderr for messages
	inside    http.RoundTripper // answers requests to inside://HOST; only tests set it
	terminal  bool              // treat the stream in as a terminal; only tests set it

	advice                *regexp.Regexp // matches "cluster COMMAND" in hints; see named
	addrs                 []string
	token, ca, cert, pkey string
	format                string
	timeout               time.Duration
	yes                   bool
}

const (
	formatTable  = "table"
	formatJSON   = "json"
	formatNDJSON = "ndjson"
)

func (c *cli) root() *cobra.Command {
	root := &cobra.Command{
		Use: c.name, Short: "Run and change a cluster of keyed, replicated, stateful actors",
		SilenceErrors: true, SilenceUsage: true, CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := fromEnv(cmd.Flags()); err != nil {
				return err
			}
			switch c.format {
			case formatTable, formatJSON, formatNDJSON:
				return nil
			}
			return usage("unknown --format %s; use table, json or ndjson", c.format)
		},
	}
	f := root.PersistentFlags()
	f.StringSliceVar(&c.addrs, "http-addr", []string{"127.0.0.1:8620"}, "addresses of members' HTTP APIs, tried in order")
	f.StringVar(&c.token, "token", "", "token for the API; other users of this machine cannot see it in CLUSTER_TOKEN")
	f.StringVar(&c.ca, "ca-file", "", "CA that signed the API's certificate")
	f.StringVar(&c.cert, "cert-file", "", "client certificate")
	f.StringVar(&c.pkey, "key-file", "", "key of the client certificate")
	f.StringVar(&c.format, "format", formatTable, "table, json or ndjson")
	f.DurationVar(&c.timeout, "timeout", 10*time.Second, "how long to wait for an answer")
	root.AddCommand(c.agentCmd(), c.bootstrapCmd(), c.joinCmd(), c.leaveCmd(), c.membersCmd(), c.statusCmd(), c.healthCmd(), c.limitsCmd(), c.eventsCmd(), c.topCmd(), c.uiCmd(),
		c.changeCmd(), c.upgradeCmd(), c.operatorCmd(), c.ringCmd(), c.actorsCmd(), c.watchKeyCmd(), c.kvCmd(), c.counterCmd(), c.snapshotCmd(), c.configCmd(), c.tlsCmd(), c.tokenCmd(), c.versionCmd(), c.completionCmd())
	for _, newCommand := range subcommand.Optional {
		root.AddCommand(newCommand(c))
	}
	names := "--help"
	for _, cmd := range root.Commands() {
		names += "|" + cmd.Name()
	}
	c.advice = regexp.MustCompile(`\bcluster (` + names + `)\b`)
	return root
}

// client returns a client of the API.
func (c *cli) client() (*api.Client, error) {
	switch {
	case c.cert != "" && c.pkey == "":
		return nil, usage("--cert-file needs --key-file, too (or CLUSTER_KEY_FILE)")
	case c.pkey != "" && c.cert == "":
		return nil, usage("--key-file needs --cert-file, too (or CLUSTER_CERT_FILE)")
	}
	t := &http.Transport{}
	if c.inside != nil {
		t.RegisterProtocol("inside", c.inside)
	}
	if c.ca != "" {
		pem, err := os.ReadFile(c.ca)
		if err != nil {
			return nil, usage("--ca-file: %v", err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return nil, usage("--ca-file %s contains no certificate", c.ca)
		}
		t.TLSClientConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS13}
		if c.cert != "" {
			pair, err := tls.LoadX509KeyPair(c.cert, c.pkey)
			if err != nil {
				return nil, usage("--cert-file: %v", err)
			}
			t.TLSClientConfig.Certificates = []tls.Certificate{pair}
		}
	}
	if len(c.addrs) == 0 {
		return nil, usage("--http-addr is empty; name the HTTP API of a member as HOST:PORT")
	}
	addrs := make([]string, len(c.addrs))
	for i, a := range c.addrs {
		if c.ca != "" && !strings.Contains(a, "://") {
			a = "https://" + a
		}
		addrs[i] = a
	}
	cl := api.NewClient(addrs, c.token, t)
	cl.FailFast = true
	return cl, nil
}

// ask calls f with an API client and a context that expires after --timeout.
func (c *cli) ask(ctx context.Context, f func(ctx context.Context, cl *api.Client) error) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, done := context.WithTimeout(ctx, c.timeout)
	defer done()
	cl.SkipSilent(ctx)
	return f(ctx, cl)
}

// askOne is like ask, for commands that act on the queried agent itself. It requires exactly one
// --http-addr, because failover to another address would act on the wrong agent.
func (c *cli) askOne(cmd *cobra.Command, f func(ctx context.Context, cl *api.Client) error) error {
	if len(c.addrs) != 1 {
		return usage("%s acts on one agent, but --http-addr (or CLUSTER_HTTP_ADDR) has %d addresses: name only that agent", cmd.Name(), len(c.addrs))
	}
	return c.ask(cmd.Context(), f)
}

// open is the alternative to ask for long-running commands. It returns an API client and a context
// that has no timeout, but is canceled by SIGINT or SIGTERM. The caller must call done.
func (c *cli) open(ctx context.Context) (cl *api.Client, until context.Context, done func(), err error) {
	if cl, err = c.client(); err != nil {
		return nil, nil, nil, err
	}
	until, stop := interruptible(ctx)
	cl.SkipSilent(until)
	return cl, until, func() { stop(); cl.Close() }, nil
}

// interruptible returns a context that is canceled by SIGINT or SIGTERM.
func interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
}

// Stderr implements subcommand.CLI.
func (c *cli) Stderr() (io.Writer, bool) { return c.talk, isTTY(c.talk) }

// UsageError implements subcommand.CLI.
func (c *cli) UsageError(format string, args ...any) error { return usage(format, args...) }

// Print writes a result in the chosen format: the API's JSON object, or a table.
func (c *cli) Print(v any, table func(w io.Writer)) error {
	v = api.Exact(v)
	switch c.format {
	case formatJSON:
		e := json.NewEncoder(c.out)
		e.SetIndent("", "  ")
		return e.Encode(v)
	case formatNDJSON:
		e := json.NewEncoder(c.out)
		if rv := reflect.ValueOf(v); rv.Kind() == reflect.Slice {
			for i := range rv.Len() {
				if err := e.Encode(rv.Index(i).Interface()); err != nil {
					return err
				}
			}
			return nil
		}
		return e.Encode(v)
	}
	return writeTable(c.out, table)
}

// say writes a human-readable message to stderr.
func (c *cli) say(format string, args ...any) {
	io.WriteString(c.talk, escaped(fmt.Sprintf(c.named(format)+"\n", args...), "\n"))
}

// named replaces "cluster" with the name of this binary wherever text suggests a command to run,
// as in "see cluster members".
func (c *cli) named(text string) string {
	return c.advice.ReplaceAllString(text, strings.ReplaceAll(c.name, "$", "$$")+" $1")
}

// isTTY reports whether a stream is a terminal.
func isTTY(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// asks adds the --yes flag to cmd. Every command that calls confirm needs it.
func (c *cli) asks(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.yes, "yes", false, "do not ask for confirmation; needed in scripts")
}

// confirm prints what and requires the user to type word, usually a member's ID. --yes skips the
// prompt, and is required if stdin is not a terminal.
func (c *cli) confirm(what, word string) error {
	if c.yes {
		return nil
	}
	if !c.terminal && !isTTY(c.in) {
		return usage("%s: add --yes, because there is no terminal to ask on", what)
	}
	fmt.Fprintf(c.talk, "%s. Type %s to continue: ", what, word)
	var got string
	fmt.Fscanln(c.in, &got)
	if got != word {
		return fail(exitFailed, "", "not confirmed")
	}
	return nil
}

// afterConfirm returns a context with a fresh --timeout, for the requests after confirm. The
// original timeout may have expired while the user was answering the prompt.
func (c *cli) afterConfirm(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
}

func (c *cli) versionCmd() *cobra.Command {
	return &cobra.Command{Use: "version", Short: "Print the program's version", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
		v := struct {
			Version  string         `json:"version"`
			Supports admin.Versions `json:"supports"`
		}{version, upgrade.Supported()}
		return c.Print(v, func(w io.Writer) { fmt.Fprintf(w, "%s %s, supports cluster %s\n", c.name, version, v.Supports) })
	}}
}

func (c *cli) completionCmd() *cobra.Command {
	return &cobra.Command{Use: "completion bash|zsh|fish|powershell", Short: "Print a completion script for a shell", Args: cobra.ExactArgs(1),
		ValidArgs: []string{"bash", "zsh", "fish", "powershell"},
		RunE: func(cmd *cobra.Command, args []string) error {
			switch args[0] {
			case "bash":
				return cmd.Root().GenBashCompletionV2(c.out, true)
			case "zsh":
				return cmd.Root().GenZshCompletion(c.out)
			case "fish":
				return cmd.Root().GenFishCompletion(c.out, true)
			case "powershell":
				return cmd.Root().GenPowerShellCompletionWithDesc(c.out)
			}
			return usage("no completion for %s; use bash, zsh, fish or powershell", args[0])
		}}
}

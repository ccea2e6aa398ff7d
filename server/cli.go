package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"chainmail/internal/actors/host"
	"chainmail/internal/api"
	"chainmail/internal/subcommand"
	"chainmail/server/internal/escape"
)

// cli holds what all commands share: streams, global flags and the API client's settings. Each
// command has a constructor, such as statusCmd, that takes the cli.
type cli struct {
	name           string // name of the binary
	program        Program
	types          []*host.Type // of program
	stdin          input
	stdout, stderr io.Writer // stdout for data, stderr for messages
	isTerminal     bool      // of stdout
	ownsProcess    bool      // it may change settings of the whole process, unlike in a test
	network        network

	addrs                    []string
	token, ca, cert, keyFile string
	tokenFile                string // if set, it replaces token
	format                   string
	timeout                  time.Duration
	yes                      bool
	lastProgress             time.Time // see progress
}

// input is the stream from which commands read data and answers to prompts.
type input struct {
	io.Reader
	isTerminal bool
}

// network creates the HTTP transport of each API client, so that tests can replace TCP.
type network interface {
	newTransport() *http.Transport
}

// tcpNetwork connects API clients over real TCP. Tests use an in-process network instead.
type tcpNetwork struct{}

func (tcpNetwork) newTransport() *http.Transport { return &http.Transport{} }

func newCLI(name string, p Program, stdin io.Reader, stdout, stderr io.Writer) *cli {
	c := &cli{name: name, program: p, stdin: input{stdin, isTTY(stdin)}, stdout: stdout, stderr: stderr, network: tcpNetwork{}}
	if isTTY(stdout) {
		c.writeToTerminal()
	}
	return c
}

// writeToTerminal notes that stdout is a terminal, and keeps stored text from controlling it.
func (c *cli) writeToTerminal() {
	c.isTerminal = true
	c.stdout = printable{c.stdout}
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
		PersistentPreRunE: func(cmd *cobra.Command, args []string) error {
			hasTokenFlag := cmd.Flags().Changed("token")
			if err := c.fromEnv(cmd); err != nil {
				return err
			}
			if err := cmp.Or(checkFlags(cmd), checkArguments(cmd, args)); err != nil {
				return err
			}
			if hasTokenFlag {
				c.tokenFile = ""
			}
			if limit, _ := cmd.Flags().GetInt("limit"); limit < 0 { // 0 if the command has no such flag
				return usage("--limit is %d; it must not be negative", limit)
			}
			switch c.format {
			case formatTable, formatJSON, formatNDJSON:
				return nil
			}
			return usage("unknown --format %s; use table, json or ndjson", c.format)
		},
	}
	root.Flags().Bool("version", false, "print the version") // see expandVersionFlag
	f := root.PersistentFlags()
	f.StringSliceVar(&c.addrs, "http-addr", []string{"127.0.0.1:8620"}, "addresses of members' HTTP APIs, tried in order")
	f.StringVar(&c.token, "token", "", "token for the API; prefer CLUSTER_TOKEN, which other users cannot see")
	f.StringVar(&c.tokenFile, "token-file", "", "file with the token for the API; overrides CLUSTER_TOKEN, but not --token")
	f.StringVar(&c.ca, "ca-file", "", "CA that signed the API's certificate")
	f.StringVar(&c.cert, "cert-file", "", "client certificate")
	f.StringVar(&c.keyFile, "key-file", "", "key of the client certificate")
	f.StringVar(&c.format, "format", formatTable, "table, json or ndjson")
	f.DurationVar(&c.timeout, "timeout", 10*time.Second, "how long to wait for an answer")
	root.AddCommand(agentCmd(c), bootstrapCmd(c), joinCmd(c), leaveCmd(c), changeCmd(c), removalsCmd(c), upgradeCmd(c),
		operatorCmd(c), membersCmd(c), statusCmd(c), topCmd(c), healthCmd(c), mayStopCmd(c), limitsCmd(c), eventsCmd(c), uiCmd(c),
		cordonCmd(c), uncordonCmd(c), ownerCmd(c), balancerCmd(c),
		ringCmd(c), actorsCmd(c), watchKeyCmd(c), kvCmd(c), counterCmd(c), messagesCmd(c), workflowCmd(c), topicCmd(c),
		indexCmd(c), snapshotCmd(c), configCmd(c), tlsCmd(c), tokenCmd(c), kubernetesCmd(c), versionCmd(c), completionCmd(c))
	for _, optionalCmd := range subcommand.Optional {
		root.AddCommand(optionalCmd(c))
	}
	for _, own := range c.program.Commands {
		if i := slices.IndexFunc(root.Commands(), func(cmd *cobra.Command) bool { return cmd.Name() == own.Name }); i >= 0 {
			root.RemoveCommand(root.Commands()[i])
		}
		root.AddCommand(own.cobra(c.name))
	}
	completeHelp(root)
	return root
}

// newCommand returns a command that accepts the given positional arguments. The caller sets RunE.
func newCommand(use string, args cobra.PositionalArgs, short string) *cobra.Command {
	return &cobra.Command{Use: use, Args: args, Short: short}
}

// newGroup returns a command that only holds subcommands.
func newGroup(use, short string, subcommands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	cmd.AddCommand(subcommands...)
	return cmd
}

// client returns a client of the members' HTTP API, configured from the address, token and TLS
// flags.
func (c *cli) client() (*api.Client, error) {
	access := api.Access{Addrs: c.addrs, CAFile: c.ca, CertFile: c.cert, KeyFile: c.keyFile, Token: c.token, TokenFile: c.tokenFile}
	cl, err := access.NewClient(c.network.newTransport())
	if err != nil {
		return nil, usage("%v", err)
	}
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

// withClient turns f into a cobra RunE function. f gets an API client, and a context that expires
// after --timeout.
func (c *cli) withClient(f func(ctx context.Context, cl *api.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error { return f(ctx, cl, args) })
	}
}

// walk calls f with an API client, for commands that may read all keys in pages. No default suits
// every amount of data, so c.timeout is for each request. A --timeout that is given also limits them all.
func (c *cli) walk(cmd *cobra.Command, f func(ctx context.Context, cl *api.Client) error) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	defer cl.Close()
	cl.IsBulk = true
	cl.RequestTimeout = c.timeout
	ctx, done := c.withExplicitTimeout(cmd)
	defer done()
	cl.SkipSilent(ctx)
	return f(ctx, cl)
}

// withWalk is like withClient, but uses walk.
func (c *cli) withWalk(f func(ctx context.Context, cl *api.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return c.walk(cmd, func(ctx context.Context, cl *api.Client) error { return f(ctx, cl, args) })
	}
}

// askOne calls f with an API client for exactly one agent, for commands such as "leave" that act
// on that agent itself. It refuses several --http-addr, because failover would act on the wrong
// agent.
func (c *cli) askOne(cmd *cobra.Command, f func(ctx context.Context, cl *api.Client) error) error {
	if len(c.addrs) != 1 {
		return usage("%s acts on one agent, but --http-addr (or CLUSTER_HTTP_ADDR) lists %d addresses: "+
			"name only that agent",
			cmd.Name(), len(c.addrs))
	}
	return c.ask(cmd.Context(), f)
}

// askUntilSignal calls f with an API client, for long-running commands. The context that f gets
// has no timeout, but is canceled by SIGINT or SIGTERM.
func (c *cli) askUntilSignal(ctx context.Context, f func(ctx context.Context, cl *api.Client) error) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, stop := interruptible(ctx)
	defer stop()
	cl.SkipSilent(ctx)
	return f(ctx, cl)
}

// withExplicitTimeout returns a context for waiting until the cluster has finished some work. It
// expires only if the user has set --timeout, because no default suits every amount of data.
func (c *cli) withExplicitTimeout(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	if cmd.Flags().Changed("timeout") {
		return context.WithTimeout(cmd.Context(), c.timeout)
	}
	return context.WithCancel(cmd.Context())
}

// interruptible returns a context that is canceled by SIGINT or SIGTERM.
func interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
}

// Stderr returns the stream for messages to the user, and whether it is a terminal.
func (c *cli) Stderr() (io.Writer, bool) { return c.stderr, isTTY(c.stderr) }

// UsageError returns an error that ends the program with the exit code for wrong usage.
func (c *cli) UsageError(format string, args ...any) error { return usage(format, args...) }

// Print writes a result in the chosen format: the API's JSON object, or a table.
func (c *cli) Print(v any, table func(w io.Writer)) error {
	switch c.format {
	case formatJSON:
		e := json.NewEncoder(printableJSON{c.stdout})
		e.SetIndent("", "  ")
		return e.Encode(v)
	case formatNDJSON:
		e := json.NewEncoder(printableJSON{c.stdout})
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
	return writeTable(c.stdout, table)
}

// printResult prints the result v of a request. If the request has failed, it returns err instead.
func (c *cli) printResult(v any, err error, table func(w io.Writer)) error {
	if err != nil {
		return err
	}
	return c.Print(v, table)
}

// say writes a human-readable message to stderr.
func (c *cli) say(format string, args ...any) {
	io.WriteString(c.stderr, escape.Unprintable(fmt.Sprintf(format+"\n", args...), "\n"))
}

// progressInterval is the time between two messages about the progress of long work.
const progressInterval = 5 * time.Second

// progress is like say, but writes at most one message in each progressInterval, and none in the first.
func (c *cli) progress(format string, args ...any) {
	if c.lastProgress.IsZero() {
		c.lastProgress = time.Now()
	} else if time.Since(c.lastProgress) >= progressInterval {
		c.lastProgress = time.Now()
		c.say(format, args...)
	}
}

// isTTY reports whether a stream is a terminal.
func isTTY(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// addYesFlag adds the --yes flag to cmd. Every command that calls confirm needs it.
func (c *cli) addYesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.yes, "yes", false, "do not ask for confirmation; needed in scripts")
}

// confirm asks the user to confirm a dangerous action by typing the given word, usually a member's
// ID. --yes skips the prompt, and is required if stdin is not a terminal.
func (c *cli) confirm(what, word string) error {
	if c.yes {
		return nil
	}
	if !c.stdin.isTerminal {
		return usage("%s: add --yes, because there is no terminal to ask on", what)
	}
	fmt.Fprintf(c.stderr, "%s. Type %s to continue: ", what, word)
	var got string
	fmt.Fscanln(c.stdin.Reader, &got)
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

func completionCmd(c *cli) *cobra.Command {
	cmd := newCommand("completion bash|zsh|fish|powershell", cobra.ExactArgs(1), "Print a completion script for a shell")
	cmd.ValidArgs = []string{"bash", "zsh", "fish", "powershell"}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch args[0] {
		case "bash":
			return cmd.Root().GenBashCompletionV2(c.stdout, true)
		case "zsh":
			return cmd.Root().GenZshCompletion(c.stdout)
		case "fish":
			return cmd.Root().GenFishCompletion(c.stdout, true)
		case "powershell":
			return cmd.Root().GenPowerShellCompletionWithDesc(c.stdout)
		}
		return usage("no completion for %s; use bash, zsh, fish or powershell", args[0])
	}
	return cmd
}

package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/internal/api"
)

// The exit codes. The package comment explains them.
const (
	exitOK        = 0
	exitFailed    = 1
	exitUsage     = 2
	exitNoLeader  = 3
	exitUnhealthy = 4
	exitConflict  = 5
	exitGaveUp    = 6
	exitPreflight = 7
	exitChanges   = 8
	exitDetached  = 130
)

// reasonOf returns the text of the "Why:" line for an error of the API: its title, and the code
// by which scripts and the documentation know it.
func reasonOf(p *api.Problem) string {
	if p.Title == "" {
		return p.Code
	}
	return fmt.Sprintf("%s (%s)", p.Title, p.Code)
}

// exitError is an error that carries the process exit code and a hint on what to run next.
type exitError struct {
	code int
	next string
	err  error
}

func (e *exitError) Error() string { return e.err.Error() }
func (e *exitError) Unwrap() error { return e.err }

// runError wraps an error returned by a command's RunE, to distinguish it from the usage errors of
// cobra and pflag.
type runError struct{ error }

func (e runError) Unwrap() error { return e.error }

func fail(code int, next, format string, args ...any) error {
	return &exitError{code, next, fmt.Errorf(format, args...)}
}

func usage(format string, args ...any) error { return fail(exitUsage, "", format, args...) }

// Main runs the command given by os.Args and exits the process. Members that it starts host the
// given actor types in addition to the built-in types kv and counter.
func Main(types ...actor.Registered) { os.Exit(Run(Program{Types: types})) }

// Program is what an application adds to the server and command-line tool: its actor types,
// startup hooks and subcommands. The functions may be nil. They are called only by the subcommand
// "agent".
type Program struct {
	// Version is the application's version, which the subcommands version, status and upgrade
	// status show. If it is empty, members report that of Chainmail, as in "chainmail-0.1.0".
	Version string
	// Types are the actor types of the members, in addition to kv and counter.
	Types []actor.Registered
	// Configure may modify the member's configuration before it starts, for example to add dependencies
	// or interceptors. Limits that it changes keep their values when SIGHUP reloads the configuration.
	// An error ends the program.
	Configure func(*chainmail.Config) error
	// Setup is called when the member has started, and before it serves HTTP. It may keep node, start
	// goroutines, and add the application's routes to mux. It must not wait until the member is ready,
	// which may need the HTTP API. ctx ends when the member begins to stop. An error ends the program.
	//
	// The routes are served only if the setting public_addr or the flag --public-addr gives them an
	// address. It has plain HTTP, no permission checks, and neither the HTTP API nor the console. The
	// context of a request ends with ctx if it accepts or gets text/event-stream, or if its connection is
	// hijacked. Other requests have 6 s to finish.
	Setup func(ctx context.Context, node *chainmail.Node, mux *http.ServeMux) error
	// ConfigureHTTP may adjust the server of the application's routes, after Setup and before it serves. It
	// can change timeouts, Protocols and hooks, or wrap Handler in middleware. WriteTimeout does not
	// apply to a response once it is flushed. The limits on connections still hold. If it sets Addr or
	// TLSConfig, the program ends with an error.
	ConfigureHTTP func(*http.Server)
	// OnReady is called at each start, once the member is ready. Use it for calls that set the
	// application up, such as subscriptions and cron schedules. Every member calls it, so it must be safe
	// to repeat. After an error, which is logged, it is called again a second later. The member serves
	// meanwhile. ctx ends when the member begins to stop, which does not wait for OnReady.
	OnReady func(ctx context.Context, a actor.Asker) error
	// Commands are the application's own subcommands. They replace built-in ones with the same name.
	Commands []Command
}

// Command is a subcommand that an application adds.
type Command struct {
	Name    string
	Summary string // one line for the help
	Example string // typical arguments, such as "--rate 20", which "help NAME" shows; may be empty
	// Run gets the arguments after the name, including all flags. ctx ends at SIGINT or SIGTERM. An
	// error is printed, and ends the program with the exit code 1, or 130 for context.Canceled.
	Run func(ctx context.Context, args []string) error
}

func (own Command) cobra(program string) *cobra.Command {
	cmd := &cobra.Command{Use: own.Name, Short: own.Summary, DisableFlagParsing: true, GroupID: applicationGroup,
		Example: "  " + strings.TrimSpace(program+" "+own.Name+" "+own.Example),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := interruptible(cmd.Context())
			defer stop()
			context.AfterFunc(ctx, stop) // a second signal ends the process
			return own.Run(ctx, args)
		}}
	// The default template lists the global flags, but Run parses its own.
	cmd.SetUsageTemplate("Usage:\n  {{.UseLine}}\n\nExamples:\n{{.Example}}\n")
	return cmd
}

// Run runs the command given by os.Args, with the application's actor types, hooks and subcommands
// in p. Unlike Main, it returns the exit code instead of exiting.
func Run(p Program) int {
	name := strings.TrimSuffix(filepath.Base(os.Args[0]), ".exe")
	c := newCLI(name, p, os.Stdin, os.Stdout, os.Stderr)
	c.ownsProcess = true
	return c.run(context.Background(), os.Args[1:])
}

// run executes the command line args and returns the exit code. It does not exit the process.
func (c *cli) run(ctx context.Context, args []string) int {
	root := c.root()
	var err error
	c.types, err = host.TypesOf(c.program.Types)
	if err != nil {
		return c.explain(root, fail(exitFailed, "correct the program", "%w", err))
	}
	if slices.ContainsFunc(c.program.Commands, func(own Command) bool { return own.Name == "" || own.Run == nil }) {
		return c.explain(root, fail(exitFailed, "correct the program", "each of Program.Commands needs a Name and Run"))
	}
	improveErrors(root)
	acceptDays(root)
	if len(args) == 0 || !slices.ContainsFunc(c.program.Commands, func(own Command) bool { return own.Name == args[0] }) {
		args = expandVersionFlag(root, negativeLast(longFlags(root, args)))
	}
	root.SetArgs(args)
	root.SetIn(c.stdin.Reader)
	root.SetOut(c.stdout)
	root.SetErr(c.stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	return c.explain(cmd, err)
}

// improveErrors adjusts cobra's error handling for cmd and all its subcommands. A wrong argument
// count reports the usage line, not only the expected number. A command group rejects unknown
// subcommands. Errors from RunE are wrapped in runError, so that they are not mistaken for usage
// errors.
func improveErrors(cmd *cobra.Command) {
	if run := cmd.RunE; run != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if err := run(cmd, args); err != nil {
				return runError{err}
			}
			return nil
		}
	}
	if cmd.HasParent() && !cmd.Runnable() {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cmd.Help()
			}
			return usage("unknown command %q", args[0])
		}
	}
	if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if err := check(cmd, args); err != nil {
				if len(args) == 0 {
					return usage("arguments are missing; usage: %s", cmd.UseLine())
				}
				if slices.Contains(args, "") {
					return usage("an argument is empty; usage: %s", cmd.UseLine())
				}
				return usage("unexpected arguments %q; usage: %s", args, cmd.UseLine())
			}
			return nil
		}
	}
	for _, sub := range cmd.Commands() {
		improveErrors(sub)
	}
}

// longFlags rewrites -flag to --flag in args, so that both forms work. It leaves flag values
// unchanged.
func longFlags(root *cobra.Command, args []string) []string {
	out := make([]string, len(args))
	for i := 0; i < len(args); i++ {
		a := args[i]
		if a == "--" {
			copy(out[i:], args[i:])
			break
		}
		if len(a) > 2 && a[0] == '-' && (a[1] >= 'a' && a[1] <= 'z') {
			a = "-" + a
		}
		out[i] = a
		if name, ok := strings.CutPrefix(a, "--"); ok && takesValue(root, name) && i+1 < len(args) {
			i++
			out[i] = args[i]
		}
	}
	return out
}

// takesValue reports whether cmd or one of its subcommands has a flag with the given name that
// requires a value.
func takesValue(cmd *cobra.Command, name string) bool {
	if f := cmp.Or(cmd.Flags().Lookup(name), cmd.PersistentFlags().Lookup(name)); f != nil {
		return f.NoOptDefVal == ""
	}
	return slices.ContainsFunc(cmd.Commands(), func(c *cobra.Command) bool { return takesValue(c, name) })
}

var negative = regexp.MustCompile(`^-[0-9]`)

// negativeLast inserts "--" before a final negative number, as in "counter add k -5", so that it
// is not parsed as a flag. A number that follows a flag is that flag's value and is left alone.
func negativeLast(args []string) []string {
	n := len(args) - 1
	if n < 1 || !negative.MatchString(args[n]) || strings.HasPrefix(args[n-1], "-") || slices.Contains(args, "--") {
		return args
	}
	return slices.Insert(args, n, "--")
}

// explain prints an error in lines: what failed, why if that adds something, and what to run next. It
// returns the exit code.
func (c *cli) explain(cmd *cobra.Command, err error) int {
	code, why, next := exitFailed, "", ""
	text, similar, _ := strings.Cut(err.Error(), "\n\nDid you mean this?\n") // cobra appends suggestions after this text
	var x *exitError
	var p *api.Problem
	switch {
	case errors.As(err, &x):
		code = x.code
		next = x.next
		if errors.As(err, &p) {
			why = reasonOf(p)
			next = cmp.Or(next, p.Hint)
		}
	case errors.As(err, &p):
		code, why, next = exitCodeOf(p), reasonOf(p), p.Hint
	case errors.Is(err, context.Canceled): // checked first: an interrupted request also matches ErrNoEndpoint
		code = exitDetached
	case api.CertificateRefused(err):
		// This exit code also means that no member answers, which includes these TLS failures.
		code = exitNoLeader
		why = "the API accepts only callers with a certificate of its CA"
		next = "set --cert-file and --key-file, or CLUSTER_CERT_FILE and CLUSTER_KEY_FILE"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		code = exitNoLeader
		why = "the member's certificate is not accepted"
		next = "check --ca-file, and the host in --http-addr"
	case errors.Is(err, http.ErrSchemeMismatch):
		code = exitNoLeader
		why = "the API at this address has no TLS"
		next = "check --http-addr, or unset --ca-file"
	case errors.Is(err, api.ErrNoEndpoint):
		code = exitNoLeader
		why = "no endpoint of " + strings.Join(c.addrs, ", ") + " answers"
		next = "start an agent, or set --http-addr"
	case errors.As(err, new(runError)):
		code = exitFailed
	default:
		code = exitUsage // errors of cobra and pflag
		if names := strings.Fields(similar); len(names) > 0 {
			next = cmd.CommandPath() + " " + names[0]
		}
		var flag *pflag.NotExistError
		if errors.As(err, &flag) && negative.MatchString("-"+flag.GetSpecifiedShortnames()) {
			next = "write all flags first, then --, and then the arguments with the negative number"
		}
	}
	if p != nil {
		text = oneLine(text) // the text may contain a key with line breaks
	}
	next = oneLine(cmp.Or(next, cmd.CommandPath()+" --help"))
	c.say("Error: %s: %s", cmd.CommandPath(), text)
	if why != "" {
		c.say("Why:   %s", why)
	}
	c.say("Next:  %s", next)
	return code
}

func exitCodeOf(p *api.Problem) int {
	switch p.Code {
	case "stale", "change-running", "key-reused", "formed", "stamp-mismatch", "duplicate", "wrong-cluster":
		return exitConflict
	case "warning":
		return exitPreflight
	case "no-leader":
		return exitNoLeader
	case "not-ready", "unavailable":
		return exitUnhealthy
	}
	return exitFailed
}

// Command bench is the one place for performance numbers. Each row compares a number of ours with
// another program or with the machine, measured in the same run.
//
//	go run .                    the main rows, within 3 minutes
//	go run . --full             all rows
//	go run . write durable/64   only these rows, and those below them
//	go run . move               changes of members, restarts and snapshots, in about 6 minutes
//	go run . outside            callers outside a member: Go, HTTP and the command, in about 3 minutes
//	go run . million            a million cold keys beside etcd, in about 5 minutes
//	go run . log                appends and followers, also beside NATS, in about 10 minutes
//	go run . change             changes of members under calls, in about half an hour
//	go run . waits              calls during changes and restarts in virtual time, in about 5 minutes
//	go run . --versus main move                  those rows beside the same ones of another commit
//	go run . --versus main --workload durable    two clusters that take short turns, for small differences
//	go run . --write            the rows of docs/internals/benchmarks.md, which it renews
//	go run . --list             the names of the rows
//
// Everything is measured in separate processes, which end before the next measurement begins. In
// each round ours and the others run in turn. The ratio is the median of the ratios of the rounds.
// Above 1, ours is better.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"

	"chainmail/internal/process"
)

func main() {
	if len(os.Args) > 2 && os.Args[1] == "part" {
		exit(runPart(os.Args[2], os.Args[3:]))
	}
	exit(run())
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// options are the flags of the command, and the rows that its arguments name.
type options struct {
	rounds  int
	keys    int
	calls   int
	busy    bool
	write   bool
	list    bool
	format  string
	dir     string
	cache   string
	part    string
	profile string
	rows    []row

	hasRounds        bool // the flag was given, so it applies to slow rows too
	versus, workload string
	other            string // the program of the build versus
}

// parseOptions parses the command line, on which flags may come before and after names of rows. It
// exits if a flag is unknown.
func parseOptions(args []string) (o options, err error) {
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.IntVar(&o.rounds, "rounds", 0, "how often everything is measured; the medians are printed "+
		"(default 5; 3 for the main rows; 1 or 3 for slow ones)")
	flags.IntVar(&o.keys, "keys", moveKeys, "number of keys in the rows below move and change/large; the others below change have a third")
	flags.IntVar(&o.calls, "calls", moveCallsPerSecond, "calls per second in those rows, if they have any")
	full := flags.Bool("full", false, "measure all rows, not only the main ones")
	flags.BoolVar(&o.busy, "busy", false,
		"run even if other processes use the processors; the numbers are then wrong, and the ratios less so")
	flags.BoolVar(&o.write, "write", false, "measure the rows of "+page+", replace its results, and draw "+chartFile)
	flags.StringVar(&o.format, "format", "table", "table, or json for one object per line")
	flags.StringVar(&o.dir, "dir", "/var/tmp", "directory on the disk that durable rows use")
	flags.StringVar(&o.cache, "cache", "", "keep built programs and filled data directories in this directory for later runs; "+
		"empty it when a format changes")
	flags.StringVar(&o.part, "part", "", "run only this part, once, and print its values; see README.md")
	flags.StringVar(&o.profile, "profile", "", "write CPU and heap profiles of the members to this existing directory; "+
		"a later round replaces those of the one before")
	flags.StringVar(&o.versus, "versus", "", "compare with another build in place of the peers: a commit, or the root of a source tree")
	flags.StringVar(&o.workload, "workload", "", "with --versus: measure no rows, but short turns of one of "+
		strings.Join(workloadNames(), ", "))
	flags.BoolVar(&o.list, "list", false, "print the names of the rows and end")
	var names []string
	for flags.Parse(args); flags.NArg() > 0; flags.Parse(flags.Args()[1:]) {
		names = append(names, flags.Arg(0))
	}
	o.hasRounds = o.rounds != 0
	if !o.hasRounds {
		o.rounds = 5
		if len(names) == 0 && !*full && o.workload == "" {
			o.rounds = 3
		}
	}
	switch {
	case o.format != "table" && o.format != "json":
		return o, fmt.Errorf("unknown format %q; use table or json", o.format)
	case o.write && o.busy:
		return o, errors.New("--write needs a quiet machine, so it cannot be used with --busy")
	case o.write && (len(names) > 0 || *full || o.keys != moveKeys || o.calls != moveCallsPerSecond):
		return o, errors.New("--write measures the rows of the page, so it cannot be used with names of rows, --full, --keys or --calls")
	case o.part != "" && (len(names) > 0 || *full || o.write):
		return o, errors.New("--part measures no row, so it cannot be used with names of rows, --full or --write")
	case o.versus != "" && (o.write || o.part != ""):
		return o, errors.New("--versus cannot be used with --write or --part")
	case o.workload != "" && (o.versus == "" || len(names) > 0 || *full):
		return o, errors.New("--workload needs --versus, and cannot be used with names of rows or --full")
	case o.workload != "" && workloads[o.workload] == nil:
		return o, fmt.Errorf("no workload is called %q; use one of %s", o.workload, strings.Join(workloadNames(), ", "))
	case o.keys < 1000:
		return o, fmt.Errorf("%d keys; at least 1000 are needed", o.keys)
	case o.calls < 1:
		return o, fmt.Errorf("%d calls per second; at least 1 is needed", o.calls)
	case o.rounds < 1:
		return o, fmt.Errorf("%d rounds; at least 1 is needed", o.rounds)
	}
	if o.write {
		o.rows, err = pageRows()
	} else {
		o.rows, err = choose(rows, names, *full)
	}
	return o, err
}

// run measures the rows that the arguments name.
func run() error {
	o, err := parseOptions(os.Args[1:])
	if err != nil {
		return err
	}
	if o.list {
		return printNames()
	}
	if text, _ := os.ReadFile(page); o.write && !results.Match(text) { // before the work of many minutes
		return fmt.Errorf("%s has no results to replace; run --write in the directory bench", page)
	}
	if !o.busy {
		if err := refuseIfBusy(); err != nil {
			return err
		}
	}
	for _, variable := range os.Environ() { // everything is measured with its defaults
		if name, _, _ := strings.Cut(variable, "="); process.IsClusterVariable(name) || name == "GOGC" {
			os.Unsetenv(name)
		}
	}
	if err := announceCache(o.cache); err != nil {
		return err
	}
	o.dir, err = os.MkdirTemp(o.dir, "chainmail-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	ctx, done := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer done()
	switch {
	case o.part != "":
		err = printPart(ctx, o)
	case o.versus != "":
		err = compare(ctx, o)
	default:
		err = measureAll(ctx, o.rows, o)
	}
	if ctx.Err() != nil {
		return errors.New("stopped by a signal")
	}
	return err
}

// printPart runs one part, and prints its values.
func printPart(ctx context.Context, o options) error {
	got, err := measureParts(ctx, []string{o.part}, o)
	if err != nil {
		return err
	}
	if o.format == "json" {
		return json.NewEncoder(os.Stdout).Encode(got[o.part])
	}
	fmt.Printf("%s%s\n", o.part, got[o.part])
	return nil
}

// measureAll measures the rows and prints them. Rows that share a measurement of ours are measured
// together.
func measureAll(ctx context.Context, chosen []row, o options) error {
	var all []result
	out := printer(o.format)
	for len(chosen) > 0 {
		n := 1
		for n < len(chosen) && chosen[n].ours.part == chosen[0].ours.part {
			n++
		}
		got, err := measure(ctx, chosen[:n], o)
		if err != nil {
			return err
		}
		if err := out(got); err != nil {
			return err
		}
		all = append(all, got...)
		chosen = chosen[n:]
	}
	if o.write {
		return writePage(all)
	}
	return nil
}

// printer returns a function that prints results.
func printer(format string) func([]result) error {
	if format == "json" {
		e := json.NewEncoder(os.Stdout)
		return func(rs []result) error {
			for _, r := range rs {
				if err := e.Encode(r); err != nil {
					return err
				}
			}
			return nil
		}
	}
	const line = "%-33s  %8s %-8s  %8s %-26s  %5s  %6s\n"
	fmt.Printf(line, "NAME", "OURS", "", "THEIRS", "", "RATIO", "TARGET")
	return func(rs []result) error {
		for _, r := range rs {
			fmt.Printf(line, r.Name, number(r.Ours), r.Unit, number(r.Theirs), r.Beside, number(r.Ratio), r.wanted())
		}
		return nil
	}
}

func printNames() error {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, r := range rows {
		what := r.what
		if r.main {
			what += " (main row)"
		} else if r.slow != "" {
			what += " (takes " + r.slow + ")"
		}
		fmt.Fprintf(w, "%s\t%s\n", r.name, what)
	}
	return w.Flush()
}

// choose returns the rows that the names select: a row of that name, and all rows below it. Without
// names it returns the main rows, or all rows if full is set.
func choose(rows []row, names []string, full bool) (out []row, err error) {
	if full && len(names) > 0 {
		return nil, errors.New("--full measures all rows, so it cannot be used with names of rows")
	}
	for _, name := range names {
		if !slices.ContainsFunc(rows, func(r row) bool { return r.below(name) }) {
			return nil, fmt.Errorf("no row is called %q; see --list", name)
		}
	}
	for _, r := range rows {
		if len(names) == 0 && (full || r.main) || slices.ContainsFunc(names, r.below) {
			out = append(out, r)
		}
	}
	return out, nil
}

// below reports whether a name selects the row.
func (r row) below(name string) bool {
	name = strings.TrimSuffix(name, "/")
	return r.name == name || strings.HasPrefix(r.name, name+"/")
}

package server

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chainmail/internal/textio"
)

// selectingFlags choose a part of the data. For the copyingCommands, a stray variable must not do that,
// because they would succeed without the rest.
var (
	selectingFlags  = []string{"prefix", "since", "type"}
	copyingCommands = []string{"export", "save"}
)

// variableOf returns the name of the environment variable of a flag.
func variableOf(f *pflag.Flag) string {
	return "CLUSTER_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
}

// fromEnv sets each flag that was not given on the command line from the environment variable
// CLUSTER_<FLAG>. It says so if the flag belongs to one command, whose user may not know of the variable.
func (c *cli) fromEnv(cmd *cobra.Command) (err error) {
	flags := cmd.Flags()
	flags.VisitAll(func(f *pflag.Flag) {
		name := variableOf(f)
		value := os.Getenv(name)
		// An empty variable counts as not set. CLUSTER_MEMBERS has the addresses for client.ConfigFromEnv.
		if value == "" || f.Changed || f.Name == "members" || err != nil {
			return
		}
		if slices.Contains(selectingFlags, f.Name) && slices.Contains(copyingCommands, cmd.Name()) {
			err = usage("%s is set, but a variable may not select data; unset it, or give --%s", name, f.Name)
			return
		}
		if e := flags.Set(f.Name, value); e != nil {
			err = usage("%s=%q: %v", name, value, e)
		}
		// The stderr of an agent is its log, which may be JSON.
		if cmd.Root().PersistentFlags().Lookup(f.Name) == nil && cmd.Name() != "agent" && err == nil {
			c.say("--%s is set by %s", f.Name, name)
		}
	})
	return err
}

// mayBeEmpty lists the flags for which an empty value has a meaning, as NAME or as COMMAND NAME.
var mayBeEmpty = []string{"after", "expect", "prefix", "token", "find from", "find to", "log before"}

// checkFlags refuses empty values, and removes the spaces around the items of lists. An empty value is
// usually an unset shell variable. It would silently select a default.
func checkFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		items := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			items = list.GetSlice()
			for i := range items {
				items[i] = strings.TrimSpace(items[i])
			}
			list.Replace(items) // all lists have strings, so it cannot fail
		}
		switch {
		case slices.Contains(mayBeEmpty, f.Name) || slices.Contains(mayBeEmpty, cmd.Name()+" "+f.Name):
		case strings.HasSuffix(f.Name, "-file") && os.Getenv(variableOf(f)) != "": // it turns the variable off
		case strings.Join(items, "") == "":
			err = usage("--%s is empty; give it a value, or leave it out", f.Name)
		case slices.Contains(items, ""):
			err = usage("--%s contains an empty item: %s", f.Name, strings.Join(items, ","))
		case strings.HasSuffix(f.Name, "dir") && strings.HasPrefix(items[0], "~"): // it would be created
			err = usage("--%s is %s, which the shell has not expanded; write the whole path", f.Name, items[0])
		}
	})
	return err
}

// typeOrPath matches the placeholders in a usage line that stand for a type or a path.
var typeOrPath = regexp.MustCompile(`\b(TYPE|FILE|DESTINATION)\b`)

// checkArguments refuses an empty type or path, as checkFlags does an empty flag.
func checkArguments(cmd *cobra.Command, args []string) error {
	_, placeholders, _ := strings.Cut(cmd.Use, " ")
	for i, placeholder := range strings.Fields(placeholders) {
		if i < len(args) && args[i] == "" && typeOrPath.MatchString(placeholder) {
			return usage("%s is empty; give it a value", strings.Trim(placeholder, "[]"))
		}
	}
	return nil
}

// acceptDays lets the durations of cmd and its subcommands have days, as those of the configuration do.
func acceptDays(cmd *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{cmd.Flags(), cmd.PersistentFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "duration" {
				f.Value = durationFlag{f.Value}
			}
		})
	}
	for _, sub := range cmd.Commands() {
		acceptDays(sub)
	}
}

// durationFlag wraps the value of a flag that is a time.Duration.
type durationFlag struct{ pflag.Value }

func (f durationFlag) Set(value string) error {
	d, err := textio.ParseDuration(value)
	if err != nil || d < 0 {
		return errors.New("write a duration that is not negative, such as 500ms, 30s, 2h or 7d")
	}
	return f.Value.Set(d.String())
}

// bulkTimeout is the default timeout of each request of commands that may move much data; see cli.walk.
const bulkTimeout = 10 * time.Minute

// addTimeoutFlag replaces the global --timeout with one that has the default d, also in the help.
func (c *cli) addTimeoutFlag(cmd *cobra.Command, d time.Duration) {
	timeout := cmd.Flags().Duration("timeout", d, "how long to wait")
	cmd.PreRun = func(*cobra.Command, []string) { c.timeout = *timeout }
}

// defaultTimeout is like addTimeoutFlag, for a default that is chosen while the command runs. It does
// nothing if the user has passed --timeout.
func (c *cli) defaultTimeout(cmd *cobra.Command, d time.Duration) {
	if !cmd.Flags().Changed("timeout") {
		c.timeout = d
	}
}

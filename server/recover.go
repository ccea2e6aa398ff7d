package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
)

// minRecoveryTimeout is the minimum timeout for a recovery of the Raft cluster. Recovery is slow
// because the members first wait until no leader can be elected any more, and only then elect a new
// one.
const minRecoveryTimeout = time.Minute

func recoverCmd(c *cli) *cobra.Command {
	q := admin.RecoveryRequest{By: userName()}
	cmd := newCommand("recover", cobra.NoArgs, "Form the log again after a majority of its voters was lost permanently")
	cmd.Long = "Form the log again from the members that answer, when a majority of its voters is lost permanently. " +
		"The members keep running.\n" +
		"The command shows what it may cost before it asks. Start every member first that can still be started."
	cmd.Flags().StringVar(&q.Why, "why", "", "the reason; the log keeps it")
	cmd.Flags().StringVar(&q.By, "by", q.By, "who decides; the log keeps it")
	plan := cmd.Flags().Bool("plan", false, "show what it would cost, without changing anything")
	c.addYesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if q.Why == "" && !*plan {
			return usage("use --why to state the reason; the log keeps it")
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			p, err := api.PlanRecovery.Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			if *plan {
				return c.Print(p, func(w io.Writer) { recoveryTable(w, p, time.Now()) })
			}
			return c.recover(ctx, cl, q, p)
		})
	}
	return cmd
}

// recover shows the plan, asks for confirmation, and re-forms the Raft cluster from the surviving
// members.
func (c *cli) recover(ctx context.Context, cl *api.Client, q admin.RecoveryRequest, p admin.RecoveryPlan) error {
	if err := writeTable(c.stderr, func(w io.Writer) { recoveryTable(w, p, time.Now()) }); err != nil {
		return err
	}
	if err := c.confirm("Forms the log again, permanently without "+strings.Join(p.Lost, ", "), p.Newest); err != nil {
		return err
	}
	q.Plan = p.ID
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), max(c.timeout, minRecoveryTimeout))
	defer done()
	r, err := api.Recover.Call(ctx, cl, q)
	if err != nil {
		return err
	}
	if gone := strings.Join(append(p.Lost, p.Unreachable...), " "); hasUnavailableKeys(p.Loss) {
		c.say("keys wait for the lost members; to give up what only those had, run: cluster operator declare-lost %s", gone)
	}
	c.say("to give the keys of the lost members new replicas, run: cluster change apply --remove %s", strings.Join(p.Lost, " --remove "))
	return c.Print(r, func(w io.Writer) {
		fmt.Fprintf(w, "the log is formed again at version %d; its voters are %s\n", r.Version, strings.Join(p.Voters, ", "))
	})
}

// hasUnavailableKeys reports whether some keys are unavailable because a majority of their replicas
// is on the lost members.
func hasUnavailableKeys(p admin.LossPlan) bool {
	return slices.ContainsFunc(p.Types, func(x admin.LossOfType) bool { return x.Empty+x.Behind > 0 })
}

func recoveryTable(w io.Writer, p admin.RecoveryPlan, now time.Time) {
	written := "at an unknown time"
	if !p.Written.IsZero() {
		written = fmt.Sprintf("%s, %s ago", p.Written.Local().Format(time.DateTime), now.Sub(p.Written).Round(time.Second))
	}
	fmt.Fprintf(w, "voters that do not answer\t%s\n", dash(strings.Join(p.Lost, " ")))
	fmt.Fprintf(w, "other members that do not answer\t%s\n", dash(strings.Join(p.Unreachable, " ")))
	fmt.Fprintf(w, "voters of the new log\t%s\n", strings.Join(p.Voters, " "))
	fmt.Fprintf(w, "newest log that is left\tof %s, placement version %d; last entry written %s\n\n", p.Newest, p.Version, written)
	fmt.Fprintf(w, "What this may cost:\n")
	fmt.Fprintf(w, "- Changes of members after that entry are forgotten, if only the lost voters knew them. "+
		"Keys that such a change moved may lack writes since then.\n")
	if p.Change != "" {
		fmt.Fprintf(w, "- The running change %s ends. Submit it again afterwards.\n", p.Change)
	}
	fmt.Fprintf(w, "- The lost voters cannot come back with their old log. Make sure that none of them still runs somewhere, cut off.\n")
	fmt.Fprintf(w, "- Keys without a majority of their replicas wait, as they do now. All other keys keep every acknowledged write:\n\n")
	fmt.Fprintf(w, "TYPES\tREPLICAS\tGO ON\tWAIT FOR LOST MEMBERS\tOF THESE WITHOUT ANY COPY\n")
	for _, x := range usedTypes(p.Loss) {
		name, rest, wait := cmp.Or(x.Type, "all others"), -1, -1
		if x.Keys >= 0 { // -1 means unknown, and formatFraction omits it
			wait = x.KeysEmpty + x.KeysBehind
			rest = x.Keys - wait
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\n", name, x.Replicas, formatFraction(max(0, 1-x.Empty-x.Behind), rest),
			formatFraction(x.Empty+x.Behind, wait), formatFraction(x.Empty, x.KeysEmpty))
	}
}

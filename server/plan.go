package server

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/server/internal/config"
)

const planColumns = `The first table shows what each member receives in each step. RANGES counts the
ranges whose replicas change; they differ in size. SHARE is the part of all keys
of which the member TO gets a copy. The second table shows the part of all keys
that each member OWNS and HOLDS now, and THEN, after the change. 1.24x compares
that with its fair share, by its weight and its zone. SENDS, RECEIVES and the
total are sums of the first table. Numbers with ~ are estimates. A step such as
"+n10 -n3" is a swap: n10 inherits the tokens of n3, and only n10 receives copies.`

func changePlanCmd(c *cli) *cobra.Command {
	var f changeFlags
	cmd := newCommand("plan", cobra.NoArgs, "Show what a change would do, without changing anything")
	cmd.Long = cmd.Short + ".\n\n" + planColumns
	f.bind(cmd)
	detailed := cmd.Flags().Bool("detailed-exitcode", false, "exit with 8 if there is something to do")
	rate := cmd.Flags().String("rate", "0", "bytes per second of a member's link, if that limits the duration")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := f.request()
		if err != nil {
			return err
		}
		bytesPerSecond, err := config.ParseSize(*rate)
		if err != nil {
			return usage("--rate: %v", err)
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			p, err := c.plan(ctx, cl, q)
			if err != nil {
				return err
			}
			if d := p.DurationAt(bytesPerSecond); d > 0 {
				p.Estimate.Duration = max(p.Estimate.Duration, d) // the members may be slower than their links
				p.Estimate.BusyDuration = max(p.Estimate.BusyDuration, d)
			}
			if err := c.Print(p, func(w io.Writer) { planTable(w, p) }); err != nil {
				return err
			}
			if err := preflight(p); err != nil {
				return err
			}
			if *detailed && len(p.Steps) > 0 {
				next := fmt.Sprintf("cluster change apply --expect-version %d, with the same flags", p.Version)
				return fail(exitChanges, next, "the plan has %s", plural.Of(len(p.Steps), "step", "steps"))
			}
			return nil
		})
	}
	return cmd
}

// plan returns the plan of a change. The member waits for new members to join, which a misspelled one
// never does. So plan says that it is waiting.
func (c *cli) plan(ctx context.Context, cl *api.Client, q admin.ChangeRequest) (admin.ChangePlan, error) {
	if p, err := api.GetPlacement.Call(ctx, cl, nil); err == nil {
		if absent := absentMembers(&p, q.Add); len(absent) > 0 {
			c.say("members that do not run yet: %s", plural.List(absent, ", "))
		}
	}
	return api.PlanChange.Call(ctx, cl, q)
}

// preflight returns an error if a membership change must not start, because of the checks in its plan.
func preflight(p admin.ChangePlan) error {
	var reasons, warnings []string
	for _, x := range p.Checks {
		switch {
		case !x.Blocks():
		case x.Warning:
			reasons = append(reasons, x.Name+": "+x.Why)
			warnings = append(warnings, x.Name)
		case x.Name == "no-other-change":
			return fail(exitPreflight, "cluster change status", "preflight %s: %s", x.Name, x.Why)
		default:
			return fail(exitPreflight, "cluster members --detailed", "preflight %s: %s", x.Name, x.Why)
		}
	}
	if len(warnings) == 0 {
		return nil
	}
	next := "correct that, or to go ahead anyway, add: --accept " + strings.Join(warnings, ",")
	return fail(exitPreflight, next, "preflight %s", strings.Join(reasons, "; "))
}

// transientWarnings is the error for a change that is stopped only by warnings that may pass.
type transientWarnings struct{ names, reasons []string }

func (w *transientWarnings) Error() string {
	return strings.Join(w.reasons, "; ") + "; to go ahead anyway, add: --accept " + strings.Join(w.names, ",")
}

// warningPollInterval is the pause between two plans of a change that waits. Each asks all members.
const warningPollInterval = time.Second

// preflightToApply is like preflight, but returns a *transientWarnings if waiting may help.
func preflightToApply(p admin.ChangePlan) error {
	var w transientWarnings
	for _, x := range p.Checks {
		if !x.Blocks() {
			continue
		}
		if !membership.IsTransient(x.Name) {
			return preflight(p)
		}
		w.names = append(w.names, x.Name)
		w.reasons = append(w.reasons, x.Why)
	}
	if len(w.names) == 0 {
		return nil
	}
	return &w
}

// sayWarnings prints the accepted warnings and the notes of a plan.
func (c *cli) sayWarnings(p admin.ChangePlan) {
	for _, x := range p.Checks {
		if x.Why != "" {
			c.say("Warning: %s", x.Why)
		}
	}
}

func planTable(w io.Writer, p admin.ChangePlan) {
	fmt.Fprintf(w, "for placement version %d, target %s\n\n", p.Version, plural.List(p.Target, " "))
	fmt.Fprintln(w, "STEP\tRANGES\tFROM\tTO\tSHARE\tKEYS\tBYTES")
	for _, s := range p.Steps {
		name, n := s.Step, fmt.Sprint(s.Ranges)
		for _, m := range summarize(s.Moves) {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%.2f %%\t%s\t%s\n",
				name, n, senderList(m.From), m.To, 100*m.Fraction,
				estimated(p, m.Keys), estimated(p, config.FormatSize(m.Bytes)))
			name = ""
			n = ""
		}
		if name != "" { // a step without moves still gets a row
			fmt.Fprintf(w, "%s\t%s\t-\t-\t-\t-\t-\n", name, n)
		}
	}
	if e := p.Estimate; e != nil {
		fmt.Fprintf(w, "\nestimated total: %s, %s\n",
			plural.Of(e.Keys, "copy of a key moves", "copies of keys move"), config.FormatSize(e.Bytes))
		if e.Duration > 0 {
			fmt.Fprintf(w, "estimated duration: %s, or %s while the members serve calls\n",
				e.Duration.Round(time.Second), e.BusyDuration.Round(time.Second))
		}
		if e.Dropped > 0 {
			fmt.Fprintf(w, "%s dropped, because no other member needs one\n", plural.Of(e.Dropped, "copy is", "copies are"))
		}
		if len(e.Silent) > 0 {
			fmt.Fprintf(w, "no answer from %s: estimated from the other members\n", strings.Join(e.Silent, ", "))
		}
	} else {
		fmt.Fprintln(w, "\nno member has reported its copies, so keys and bytes are unknown")
	}
	fmt.Fprintln(w, "\nMEMBER\tOWNS\tTHEN\tHOLDS\tTHEN\tSENDS\tRECEIVES")
	for _, x := range p.Transfers {
		now, then := p.SharesBefore[x.Member], p.SharesAfter[x.Member]
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", x.Member,
			shareText(now.Owns), shareText(then.Owns), shareText(now.Holds), shareText(then.Holds),
			estimated(p, config.FormatSize(x.SendsBytes)), estimated(p, config.FormatSize(x.ReceivesBytes)))
	}
	fmt.Fprintln(w)
	inheritanceRows(w, p.Inherits)
	listRows(w, "raft", p.Raft)
	var passed []string
	for _, x := range p.Checks {
		switch {
		case x.OK && x.Why != "":
			fmt.Fprintf(w, "check %s\tnote: %s\n", x.Name, x.Why)
		case x.OK:
			passed = append(passed, x.Name)
		case x.Accepted:
			fmt.Fprintf(w, "check %s\taccepted: %s\n", x.Name, x.Why)
		case x.Warning:
			fmt.Fprintf(w, "check %s\twarning: %s\n", x.Name, x.Why)
		default:
			fmt.Fprintf(w, "check %s\tfailed: %s\n", x.Name, x.Why)
		}
	}
	fmt.Fprintf(w, "checks ok\t%s\n", dash(plural.List(passed, ", ")))
}

// inheritanceRows prints which member inherits the tokens of which; see admin.ChangePlan.Inherits.
func inheritanceRows(w io.Writer, leavers map[string]string) {
	var rows []string
	for _, heir := range slices.Sorted(maps.Keys(leavers)) {
		rows = append(rows, heir+" inherits the tokens of "+leavers[heir])
	}
	listRows(w, "swap", rows)
}

// summarize keeps the table of a change's plan short. It returns the data transfers of one step,
// or a single entry with their sum if there are many.
func summarize(moves []admin.PlannedMoves) []admin.PlannedMoves {
	if len(moves) <= plural.MaxListed {
		return moves
	}
	sum := admin.PlannedMoves{To: fmt.Sprintf("%d members", len(moves))}
	for _, m := range moves {
		sum.From = append(sum.From, m.From...)
		sum.Fraction += m.Fraction
		sum.Keys += m.Keys
		sum.Bytes += m.Bytes
	}
	slices.Sort(sum.From)
	sum.From = slices.Compact(sum.From)
	return []admin.PlannedMoves{sum}
}

// maxListedSenders keeps the column FROM narrow.
const maxListedSenders = 5

// senderList formats the senders of a move, or their number if there are many.
func senderList(ids []string) string {
	if len(ids) > maxListedSenders {
		return fmt.Sprintf("%d members", len(ids))
	}
	return strings.Join(ids, ",")
}

// estimated formats an estimated key count or size in a change's plan as "~value", or as "?" if
// the plan has no estimate.
func estimated(p admin.ChangePlan, value any) string {
	if p.Estimate == nil {
		return "?"
	}
	return fmt.Sprint("~", value)
}

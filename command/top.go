package command

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/calls"
	"chainmail/internal/plural"
)

const (
	topInterval = 2 * time.Second
	topWidth    = 80 // default if there is no terminal or its size is unknown
	topHeight   = 24
	topWaits    = 3 // reasons that are shown for a change
	ctrlC       = 3 // in raw mode, Ctrl-C arrives as this byte instead of as SIGINT

	eraseAll, eraseLine, eraseBelow, cursorHome = "\x1b[2J", "\x1b[K", "\x1b[J", "\x1b[H"
)

func uiCmd(c *cli) *cobra.Command {
	cmd := newCommand("ui", cobra.NoArgs, "Print the address of the console, a page for browsers")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		if err := cl.Do(ctx, "GET", "/livez", nil, nil, true); err != nil {
			return err
		}
		address := cl.Endpoints()[0] + "/ui/" // the first endpoint is the one that answered
		return c.Print(map[string]string{"address": address}, func(w io.Writer) { fmt.Fprintln(w, address) })
	})
	return cmd
}

func topCmd(c *cli) *cobra.Command {
	cmd := newCommand("top", cobra.NoArgs, "Show what the cluster is doing, until q is pressed")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if isTTY(c.stdin.Reader) && isTTY(c.stdout) && c.format == formatTable {
			return c.askUntilSignal(cmd.Context(), c.top)
		}
		return c.ask(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			o, err := cl.Overview(ctx)
			return c.printResult(o, err, func(w io.Writer) { io.WriteString(w, strings.Join(topLines(o, topWidth, 0), "\n")+"\n") })
		})
	}
	return cmd
}

// top redraws the cluster overview on a terminal every topInterval, until the user presses q or
// Ctrl-C. Both stdin and stdout must be terminals.
func (c *cli) top(ctx context.Context, cl *api.Client) error {
	in, out := c.stdin.Reader.(*os.File), c.stdout.(*os.File)
	ctx, done := context.WithCancel(ctx)
	defer done()
	before, err := term.MakeRaw(int(in.Fd())) // deliver each key press without waiting for Enter
	if err != nil {
		return err
	}
	defer term.Restore(int(in.Fd()), before)
	defer io.WriteString(out, "\r\n")
	go func() { // may stay blocked in Read until the process exits
		key := make([]byte, 1)
		for {
			if n, err := in.Read(key); err != nil || n == 1 && (key[0] == 'q' || key[0] == ctrlC) {
				done()
				return
			}
		}
	}()
	io.WriteString(out, eraseAll)
	for {
		q, cancel := context.WithTimeout(ctx, c.timeout)
		o, err := cl.Overview(q)
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		width, height, sizeErr := term.GetSize(int(out.Fd()))
		if sizeErr != nil || width == 0 {
			width, height = topWidth, topHeight
		}
		lines := topLines(o, width, height)
		if err != nil {
			lines = []string{cut(err.Error(), width), "", "asking again; q ends"}
		}
		io.WriteString(out, cursorHome+strings.Join(lines, eraseLine+"\r\n")+eraseLine+eraseBelow)
		select {
		case <-time.After(topInterval):
		case <-ctx.Done():
			return nil
		}
	}
}

// topLines renders an overview as lines of at most width characters. It shortens the tables to fit
// in height lines; a height of 0 means no limit.
func topLines(o api.Overview, width, height int) []string {
	var head []string
	add := func(format string, args ...any) { head = append(head, cut(fmt.Sprintf(format, args...), width)) }
	add("%s", o.Health.Text)
	if o.Health.Next != "" {
		add("next: %s", o.Health.Next)
	}
	add("")
	if len(o.Minutes) > 0 {
		m := o.Minutes[0]
		add("%.0f calls/s, %d failed, %s, %s", m.Rate, m.Failed, quantile(m.P50, "half", "half"), quantile(m.P99, "99 %", "1 %"))
		add("%s last hour", sparkline(o.Minutes))
	}
	if ch := o.Change; ch != nil {
		add("")
		add("%s", ch.ChangeProgress)
		if ch.TimeLeft > 0 {
			add("  about %s left", ch.TimeLeft.Round(time.Second))
		}
		for _, x := range ch.Waiting[:min(len(ch.Waiting), topWaits)] {
			add("  %s", x)
		}
	}
	members := []string{row(width, "MEMBER", "STATE", "OWNS", "COPIES")}
	all := make([]admin.MemberStatus, len(o.Members))
	for i, m := range o.Members {
		all[i] = m.MemberStatus
	}
	for _, m := range unhealthyFirst(all) {
		state := healthOf(m, all)
		if state == "up" {
			state = m.StateText()
		}
		if state == "active" && m.Leader {
			state = "leader"
		}
		members = append(members, row(width, m.ID, state, fmt.Sprintf("%.0f %%", 100*o.Ownership.Fraction(m.ID)), fmt.Sprint(m.Copies)))
	}
	hot, late, events := []string{row(width, "BUSY KEY", "OWNER", "", "CALLS/S")}, []string{"KEYS THAT WAIT"}, []string{"EVENTS"}
	for _, k := range o.Hot {
		hot = append(hot, row(width, k.Type+" "+k.Key, k.Member, "", fmt.Sprintf("%.1f", k.Rate)))
	}
	for _, k := range o.Late {
		late = append(late, cut(fmt.Sprintf("%s %s, %s, %s: %s",
			k.Type, k.Key, plural.Of(k.Calls, "call", "calls"), formatDuration(k.Age), k.Why), width))
	}
	for _, e := range o.Events {
		events = append(events, cut(e.At.Local().Format(time.TimeOnly)+"  "+e.Text, width))
	}
	return fit(head, height, members, late, hot, events)
}

// unhealthyFirst returns the members reordered so that those whose state is not "up" come first.
func unhealthyFirst(all []admin.MemberStatus) (out []admin.MemberStatus) {
	for _, up := range []bool{false, true} {
		for _, m := range all {
			if up == (healthOf(m, all) == "up") {
				out = append(out, m)
			}
		}
	}
	return out
}

// fit lays out tables on a screen of the given height: it appends them to lines, with an empty
// line before each, and skips those with only a header. If height is positive, it truncates them
// to fit. Earlier tables take priority, but leave space for up to three lines of each later one.
func fit(lines []string, height int, parts ...[]string) []string {
	for i, p := range parts {
		left := len(p)
		if height > 0 {
			minimum := 0 // for the parts after this one
			for _, x := range parts[i+1:] {
				if len(x) > 1 {
					minimum += min(len(x), 3) + 1
				}
			}
			left = min(left, height-len(lines)-1-minimum)
		}
		if len(p) > 1 && left > 1 {
			lines = append(append(lines, ""), p[:left]...)
			if left < len(p) && left > 3 {
				lines[len(lines)-1] = fmt.Sprintf("and %d more", len(p)-left+1)
			}
		}
	}
	return lines
}

// row formats a table row of four cells. The last two are numbers and are right-aligned.
func row(width int, name, state, a, b string) string {
	name, state = cut(name, width-40), cut(state, 20)
	return fmt.Sprintf("%-*s %-20s %8s %9s", width-40, name, state, a, b)
}

// cut escapes s to a single line and truncates it to at most width characters.
func cut(s string, width int) string { return truncate(oneLine(s), max(width, 1)) }

// formatDuration formats d rounded to two or three significant digits.
func formatDuration(d time.Duration) string {
	for _, unit := range []time.Duration{time.Second, time.Millisecond, time.Microsecond} {
		if d >= 10*unit {
			return d.Round(unit).String()
		}
		if d >= unit {
			return d.Round(unit / 10).String()
		}
	}
	return d.String()
}

// quantile formats the latency quantile d, for example as "99 % within 5ms". faster and slower
// name the fractions of calls below and above it. If d reaches the histogram's highest bucket
// bound, it is only a lower bound, so the text has the form "1 % over d".
func quantile(d time.Duration, faster, slower string) string {
	if d >= calls.Bounds[len(calls.Bounds)-1] {
		return slower + " over " + formatDuration(d)
	}
	return faster + " within " + formatDuration(d)
}

// sparkline draws a sparkline of the call rate with one character per minute, oldest first.
func sparkline(minutes []admin.Minute) string {
	maximum := 0.0
	for _, m := range minutes {
		maximum = max(maximum, m.Rate)
	}
	heights, out := []rune("▁▂▃▄▅▆▇█"), ""
	for _, m := range minutes {
		i := 0
		if maximum > 0 {
			i = int(m.Rate / maximum * float64(len(heights)-1))
		}
		out = string(heights[i]) + out
	}
	return out
}

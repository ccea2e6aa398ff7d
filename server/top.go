package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/balance"
	"chainmail/server/internal/config"
)

const topColumns = `CALLS and HANDLERS are the messages that run per second, and the mean number of
running handlers, over the last 10 to 20 seconds. LOAD and DATA are parts of the
work and of the bytes of all members. OWNS and HOLDS are parts of the ring. A
number such as 1.52x compares a part with the member's fair share, by its weight
and its zone.`

func topCmd(c *cli) *cobra.Command {
	cmd := newCommand("top [MEMBER]", cobra.MaximumNArgs(1), "Show which members are hot or full, and which types and keys cause that")
	cmd.Long = cmd.Short + ".\n\n" + topColumns
	limit := cmd.Flags().Int("limit", 5, "rows in each table of types and keys; 0: all")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		u, err := api.GetUsage.Call(ctx, cl, nil)
		if err != nil {
			return err
		}
		var total float64
		for _, m := range u.Members {
			total += m.Load
		}
		if len(args) > 0 {
			u.Members = slices.DeleteFunc(u.Members, func(m admin.MemberUsage) bool { return m.ID != args[0] })
			if len(u.Members) == 0 {
				return fail(exitFailed, "cluster members", "member %q holds no keys, or does not exist", args[0])
			}
		}
		return c.Print(u, func(w io.Writer) {
			t := topTables{w: w, members: u.Members, totalLoad: total, limit: *limit}
			t.printMembers()
			t.printTypes()
			t.printKeys()
		})
	})
	return cmd
}

// topTables prints the tables of "top".
type topTables struct {
	w         io.Writer
	members   []admin.MemberUsage
	totalLoad float64 // of the cluster
	limit     int
}

func (t topTables) printMembers() {
	fmt.Fprintln(t.w, "MEMBER\tCALLS\tHANDLERS\tLOAD\tBYTES\tDATA\tFREE\tOWNS\tHOLDS")
	for _, m := range t.members {
		measured := "no answer\t-\t-\t-\t-\t-"
		if m.Error == "" {
			free := "-" // a store in memory or in PostgreSQL
			if m.FreeBytes > 0 {
				free = config.FormatSize(m.FreeBytes)
			}
			measured = fmt.Sprintf("%.0f\t%.2f\t%s\t%s\t%s\t%s", m.Rate, m.HandlerTime, shareText(m.LoadShare),
				config.FormatSize(m.Bytes), shareText(m.BytesShare), free)
		}
		fmt.Fprintf(t.w, "%s\t%s\t%s\t%s\n", m.ID, measured, shareText(m.Owns), shareText(m.Holds))
	}
}

func (t topTables) printTypes() {
	type row struct {
		member string
		admin.TypeUsage
	}
	var all []row
	for _, m := range t.members {
		for _, x := range m.Types {
			all = append(all, row{m.ID, x})
		}
	}
	var busy, large []string
	slices.SortStableFunc(all, func(a, b row) int { return cmp.Compare(b.Load, a.Load) })
	for _, x := range all {
		if x.Load > 0 {
			busy = append(busy, fmt.Sprintf("%s\t%s\t%s", oneLine(x.Type), x.member, t.workText(x.Work)))
		}
	}
	slices.SortStableFunc(all, func(a, b row) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, x := range all {
		if x.Keys > 0 {
			large = append(large, fmt.Sprintf("%s\t%s\t%d\t%s", oneLine(x.Type), x.member, x.Keys, config.FormatSize(x.Bytes)))
		}
	}
	t.print("BUSIEST TYPES\tMEMBER\tCALLS\tHANDLERS\tLOAD", busy)
	t.print("LARGEST TYPES\tMEMBER\tKEYS\tBYTES", large)
}

func (t topTables) printKeys() {
	var hot []admin.HotKey
	var large []admin.LargeKey
	holders := map[string]string{}
	for _, m := range t.members {
		hot = append(hot, m.Hot...)
		for _, k := range m.Large {
			name := keyCell(k.Type, k.Key)
			if holders[name] == "" {
				large = append(large, k)
			}
			holders[name] += m.ID + " "
		}
	}
	var busy, sizes []string
	balance.SortHot(hot)
	for _, k := range hot {
		work := admin.Work{Rate: k.Rate, HandlerTime: k.HandlerTime, Load: k.Load}
		busy = append(busy, fmt.Sprintf("%s\t%s\t%s", truncate(keyCell(k.Type, k.Key), maxCellWidth), k.Member, t.workText(work)))
	}
	slices.SortStableFunc(large, func(a, b admin.LargeKey) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, k := range large {
		name := keyCell(k.Type, k.Key)
		sizes = append(sizes, fmt.Sprintf("%s\t%s\t%s", truncate(name, maxCellWidth), holders[name], config.FormatSize(k.Bytes)))
	}
	t.print("BUSIEST KEYS\tOWNER\tCALLS\tHANDLERS\tLOAD", busy)
	t.print("LARGEST KEYS\tMEMBERS\tBYTES", sizes)
}

// print prints a table, unless it has no rows.
func (t topTables) print(header string, rows []string) {
	if len(rows) > 0 {
		fmt.Fprintf(t.w, "\n%s\n", header)
	}
	for _, row := range rows[:min(len(rows), cmp.Or(t.limit, len(rows)))] {
		fmt.Fprintln(t.w, row)
	}
}

func (t topTables) workText(w admin.Work) string {
	return fmt.Sprintf("%.0f\t%.2f\t%.1f %%", w.Rate, w.HandlerTime, 100*w.Load/t.totalLoad)
}

func keyCell(typ, key string) string { return oneLine(typ + "/" + key) }

// shareText formats a share as in "41.3 % 1.24x".
func shareText(s admin.Share) string {
	if s.Fair == 0 {
		return fmt.Sprintf("%.1f %%", 100*s.Actual)
	}
	return fmt.Sprintf("%.1f %% %.2fx", 100*s.Actual, s.Ratio())
}

package transfer

import (
	"context"
	"iter"

	"chainmail/admin"
)

// Writer writes the rows of an export to a file.
type Writer interface {
	Write(*Row) error
	Flush() error
}

// Rows yields the rows of all pages from that of first on. An error ends the iteration.
func Rows(ctx context.Context, c Cluster, typ string, first Query) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for q := first; ; {
			page, err := c.ExportPage(ctx, typ, q)
			if err != nil {
				yield(Row{}, err)
				return
			}
			for _, row := range page.Rows {
				if !yield(row, nil) {
					return
				}
			}
			q.After = page.Next
			if q.After == "" {
				return
			}
		}
	}
}

// Export writes rows to out, and flushes that. It stops at the first error.
func Export(out Writer, rows iter.Seq2[Row, error]) (total admin.Exported, _ error) {
	for row, err := range rows {
		if err == nil {
			err = out.Write(&row)
		}
		if err != nil {
			if total.Keys > 0 { // a full buffer has left half a line
				out.Flush()
			}
			return total, err
		}
		if row.Entry == nil {
			total.Keys++
		} else {
			total.Entries++
		}
	}
	return total, out.Flush()
}

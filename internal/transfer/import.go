package transfer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/batch"
	"chainmail/internal/plural"
	"chainmail/internal/textio"
)

// BatchTimeout is the default of Import.Timeout, the same as for a restore.
const BatchTimeout = 2 * time.Minute

// Import stores the rows of one file in a cluster.
type Import struct {
	Cluster Cluster
	Type    string
	Name    string // of the file, for errors
	ImportOptions
	Timeout time.Duration // of each batch, with its retries
	// Checked and Stored are called with the number of rows so far, unless they are nil.
	Checked, Stored func(n int)
}

// Run has a member check all rows, and only then stores them. If rows are wrong, the error is Faults. Only after
// a *StoreError may some be stored.
func (im Import) Run(ctx context.Context, spool *Spool) (admin.Imported, error) {
	switch faults, err := im.check(ctx, spool); {
	case err != nil:
		return admin.Imported{}, err
	case len(faults) > 0:
		return admin.Imported{}, faults
	case im.DryRun:
		return admin.Imported{}, nil
	}
	sendBatches, rows := batch.Send[Record], spool.rowsByToken(im.Type)
	if spool.hasUnkeyed { // the entries of a log must follow its state, and each other
		sendBatches = batch.SendInOrder[Record]
		rows = spool.Rows()
	}
	total, err := im.store(ctx, sendBatches, rows)
	if err != nil {
		return total, &StoreError{Stored: total, Err: err}
	}
	return total, nil
}

// check returns the first faults in the order of their lines.
func (im Import) check(ctx context.Context, spool *Spool) (faults Faults, _ error) {
	var mu sync.Mutex
	var found []*textio.Error
	untilFull := func(yield func(Record, error) bool) {
		for row, err := range spool.Rows() {
			mu.Lock()
			isFull := len(found) >= MaxFaults
			mu.Unlock()
			if isFull || !yield(row, err) { // the earlier batches go on, so no fault before those is missed
				return
			}
		}
	}
	// Two rows must not have one unique value, or chance would decide between them. So each value
	// becomes a row of a second spool, whose value is the key.
	uniqueValues := func(yield func(Record, error) bool) {
		isOpen := true
		options := ImportOptions{Keep: im.Keep, DryRun: true}
		err := im.send(ctx, batch.Send, untilFull, options, im.Checked, func(batch []Record, out Imported) {
			mu.Lock()
			defer mu.Unlock()
			for _, x := range out.Invalid {
				found = append(found, &textio.Error{Name: im.Name, Line: batch[x.Row].Line, Err: errors.New(x.Error)})
			}
			for _, x := range out.Unique {
				isOpen = isOpen && yield(Record{batch[x.Row].Line, x.Index + "/" + string(x.Value), []byte(batch[x.Row].Key)}, nil)
			}
		})
		if err != nil && isOpen {
			yield(Record{}, err)
		}
	}
	values, err := NewSpool(uniqueValues, im.Name, func(int) {})
	if twice, ok := errors.AsType[*duplicateError](err); ok {
		index, _, _ := strings.Cut(twice.key, "/")
		found = append(found, &textio.Error{Name: im.Name, Line: twice.last,
			Err: fmt.Errorf("line %d has the same value in the unique index %s", twice.first, index)})
	} else if err != nil {
		return nil, err
	} else {
		values.Close()
	}
	slices.SortFunc(found, func(a, b *textio.Error) int { return cmp.Compare(a.Line, b.Line) })
	for _, fault := range found[:min(len(found), MaxFaults)] {
		faults = append(faults, fault)
	}
	return faults, nil
}

// batcher is the type of batch.Send.
type batcher func(context.Context, iter.Seq2[Record, error], func(Record) int, func(context.Context, []Record) error) error

// store stops at the first error, and then counts only what was acknowledged.
func (im Import) store(ctx context.Context, b batcher, list iter.Seq2[Record, error]) (total admin.Imported, _ error) {
	err := im.send(ctx, b, list, im.ImportOptions, im.Stored, func(batch []Record, out Imported) {
		for _, row := range batch {
			if row.Key != "" {
				total.Keys++
			}
		}
		total.Keys -= out.Kept + out.Expired
		total.Entries += out.Entries
		total.Kept += out.Kept
		total.Expired += out.Expired
	})
	return total, err
}

// send sends the rows in batches, and passes the answers to handle, one at a time.
func (im Import) send(ctx context.Context, sendBatches batcher, list iter.Seq2[Record, error], o ImportOptions,
	progress func(n int), handle func([]Record, Imported),
) error {
	var mu sync.Mutex
	done := 0
	return sendBatches(ctx, list, func(r Record) int { return len(r.Value) }, func(ctx context.Context, batch []Record) error {
		ctx, cancel := context.WithTimeout(ctx, im.Timeout)
		defer cancel()
		objects := make([]json.RawMessage, len(batch))
		for i, row := range batch {
			objects[i] = row.Value
		}
		out, err := im.Cluster.ImportBatch(ctx, im.Type, objects, o)
		if err != nil {
			return fmt.Errorf("the batch with line %d: %w", batch[0].Line, err)
		}
		mu.Lock()
		defer mu.Unlock()
		handle(batch, out)
		done += len(batch)
		if progress != nil {
			progress(done)
		}
		return nil
	})
}

// PutValues stores values of the type kv without a check, and returns how many were acknowledged.
func PutValues(ctx context.Context, c Cluster, values []Record, timeout time.Duration, progress func(n int)) (int, error) {
	list := func(yield func(Record, error) bool) {
		for _, value := range values {
			if !yield(value.AsValue(time.Time{})) {
				return
			}
		}
	}
	total, err := Import{Cluster: c, Type: kinds.KV, Timeout: timeout, Stored: progress}.store(ctx, batch.Send, list)
	return total.Keys, err
}

// DescribeStored returns a text such as "3 rows and 1 entry of a log".
func DescribeStored(total admin.Imported) string {
	text := plural.Of(total.Keys, "row", "rows")
	if total.Entries > 0 {
		text += " and " + plural.Of(total.Entries, "entry of a log", "entries of logs")
	}
	return text
}

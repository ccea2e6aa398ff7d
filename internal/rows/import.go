package rows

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

	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/batch"
	"chainmail/internal/textio"
)

// Importer sends rows to a cluster. The Value of each is the JSON of an api.ImportRow.
type Importer struct {
	Client  *api.Client
	Type    string
	Keep    bool          // keys that exist keep their states
	Timeout time.Duration // of each batch, with its retries
}

// Totals counts what an import has done.
type Totals struct {
	Imported int // states that were stored
	Entries  int // that were appended to logs
	Kept     int // keys that existed
	Expired  int // keys whose time had passed
}

// Check has a member check all rows, and returns the first faults in the order of their lines. name is the file
// name for those. It calls progress with the number of rows so far.
func (im Importer) Check(ctx context.Context, spool *Spool, name string, progress func(n int)) (faults Faults, _ error) {
	var mu sync.Mutex
	var found []*textio.Error
	untilFull := func(yield func(Row, error) bool) {
		for row, err := range spool.Rows() {
			mu.Lock()
			isFull := len(found) >= maxFaults
			mu.Unlock()
			if isFull || !yield(row, err) { // the earlier batches go on, so no fault before those is missed
				return
			}
		}
	}
	// Two rows must not have one unique value, or chance would decide between them. So each value
	// becomes a row of a second spool, whose value is the key.
	uniqueValues := func(yield func(Row, error) bool) {
		isOpen := true
		options := api.ImportOptions{Keep: im.Keep, DryRun: true}
		err := im.send(ctx, batch.Send, untilFull, options, progress, func(batch []Row, out api.Imported) {
			mu.Lock()
			defer mu.Unlock()
			for _, x := range out.Invalid {
				found = append(found, &textio.Error{Name: name, Line: batch[x.Row].Line, Err: errors.New(x.Error)})
			}
			for _, x := range out.Unique {
				isOpen = isOpen && yield(Row{batch[x.Row].Line, x.Index + "/" + string(x.Value), []byte(batch[x.Row].Key)}, nil)
			}
		})
		if err != nil && isOpen {
			yield(Row{}, err)
		}
	}
	values, err := NewSpool(uniqueValues, name, func(int) {})
	if twice, ok := errors.AsType[*duplicateError](err); ok {
		index, _, _ := strings.Cut(twice.key, "/")
		found = append(found, &textio.Error{Name: name, Line: twice.last,
			Err: fmt.Errorf("line %d has the same value in the unique index %s", twice.first, index)})
	} else if err != nil {
		return nil, err
	} else {
		values.Close()
	}
	slices.SortFunc(found, func(a, b *textio.Error) int { return cmp.Compare(a.Line, b.Line) })
	for _, fault := range found[:min(len(found), maxFaults)] {
		faults = append(faults, fault)
	}
	return faults, nil
}

// Store writes all rows, and calls progress with their number so far. It stops at the first error, and then
// counts only what was acknowledged.
func (im Importer) Store(ctx context.Context, spool *Spool, progress func(n int)) (Totals, error) {
	if spool.hasUnkeyed { // the entries of a log must follow its state, and each other
		return im.store(ctx, batch.SendInOrder, spool.Rows(), progress)
	}
	return im.store(ctx, batch.Send, spool.Rows(), progress)
}

// batcher is the type of batch.Send.
type batcher func(context.Context, iter.Seq2[Row, error], func(Row) int, func(context.Context, []Row) error) error

func (im Importer) store(ctx context.Context, b batcher, list iter.Seq2[Row, error], progress func(n int)) (t Totals, _ error) {
	err := im.send(ctx, b, list, api.ImportOptions{Keep: im.Keep}, progress, func(batch []Row, out api.Imported) {
		for _, row := range batch {
			if row.Key != "" {
				t.Imported++
			}
		}
		t.Imported -= out.Kept + out.Expired
		t.Entries += out.Entries
		t.Kept += out.Kept
		t.Expired += out.Expired
	})
	return t, err
}

// send sends the rows in batches, and passes the answers to handle, one at a time.
func (im Importer) send(ctx context.Context, sendBatches batcher, list iter.Seq2[Row, error], o api.ImportOptions,
	progress func(n int), handle func([]Row, api.Imported),
) error {
	var mu sync.Mutex
	done := 0
	return sendBatches(ctx, list, func(r Row) int { return len(r.Value) }, func(ctx context.Context, batch []Row) error {
		ctx, cancel := context.WithTimeout(ctx, im.Timeout)
		defer cancel()
		objects := make([]json.RawMessage, len(batch))
		for i, row := range batch {
			objects[i] = row.Value
		}
		out, err := im.Client.Import(ctx, im.Type, objects, o)
		if err != nil {
			return fmt.Errorf("lines %d to %d: %w", batch[0].Line, batch[len(batch)-1].Line, err)
		}
		mu.Lock()
		defer mu.Unlock()
		handle(batch, out)
		done += len(batch)
		progress(done)
		return nil
	})
}

// Import is Importer.Store for values of the type kv. It returns how many were acknowledged.
func Import(ctx context.Context, c *api.Client, values iter.Seq2[Row, error], timeout time.Duration,
	progress func(n int)) (int, error) {
	totals, err := Importer{Client: c, Type: kinds.KV, Timeout: timeout}.store(ctx, batch.Send, AsValues(values), progress)
	return totals.Imported, err
}

// Each returns an iterator over list, for use with Import.
func Each(list []Row) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for _, r := range list {
			if !yield(r, nil) {
				return
			}
		}
	}
}

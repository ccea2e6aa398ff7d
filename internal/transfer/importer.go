package transfer

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/batch"
	"chainmail/internal/budget"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// ImportOptions say what an import may do. The zero value replaces the keys that exist.
type ImportOptions struct {
	Keep   bool `json:"keep,omitempty"`    // a key that exists keeps its state
	DryRun bool `json:"dry_run,omitempty"` // only check the rows
}

// ImportRequest is a batch of rows. Their keys are written in no particular order, and not atomically. If a
// row cannot be converted, none is written.
type ImportRequest struct {
	Rows []ImportRow `json:"rows"`
	ImportOptions
}

// Imported is the result of an ImportRequest.
type Imported struct {
	Kept    int `json:"kept,omitempty"`    // keys that existed
	Expired int `json:"expired,omitempty"` // keys that were skipped, because their time has passed
	Entries int `json:"entries,omitempty"` // that were appended to logs

	// Only a dry run has these, in the order of the rows.
	Invalid []InvalidRow `json:"invalid,omitempty"`
	Unique  []UniqueRow  `json:"unique,omitempty"` // for the caller to compare with those of other rows
}

// InvalidRow says why a row cannot be imported.
type InvalidRow struct {
	Row   int    `json:"row"` // its index in the request
	Error string `json:"error"`
}

// UniqueRow is a value that a row has in a unique index.
type UniqueRow struct {
	Row   int    `json:"row"`
	Index string `json:"index"`
	Value []byte `json:"value_base64"` // opaque
}

// Importer serves one ImportRequest.
type Importer struct {
	Type
	ImportOptions
	now     due.Wall
	call    calls.Call // has the request ID of the batch, so that a retry keeps what callers have written since
	usesPut bool       // the cluster version does not allow protocol.ImportMethod yet

	mu     sync.Mutex
	result Imported
}

// convertedRow is a Row in its stored form. It has either pages, or a log and a batch.
type convertedRow struct {
	key   protocol.Key
	pages map[string][]byte
	log   *host.Log
	batch logs.Batch

	isSkipped bool // its key was kept or has expired; set by writeState
}

func (r *convertedRow) size() int {
	size := r.batch.Size()
	for name, data := range r.pages {
		size += protocol.PageSize(name, data)
	}
	return size
}

// NewImporter returns an Importer, if the cluster can store rows of t now. call has the request ID of a batch that its
// sender may repeat.
func (t Type) NewImporter(ctx context.Context, o ImportOptions, call calls.Call) (*Importer, error) {
	x := &Importer{Type: t, ImportOptions: o, now: t.self.Host.Now(), call: call}
	p := t.self.Coordinator.Placement()
	if t.custom != nil && t.custom.SchemaVersion > p.Schemas[t.name] { // the owners could not read the pages
		return nil, errorf(ErrRollout, "member %s has type %s in schema version %d, which may not be written yet",
			t.self.ID, t.name, t.custom.SchemaVersion)
	}
	x.usesPut = p.Cluster() < upgrade.Imports && t.name == kinds.KV && !o.Keep
	if x.usesPut || p.Cluster() >= upgrade.Imports {
		return x, nil
	}
	// A member that has just started has not applied its Raft log yet.
	switch p, err := t.self.Coordinator.LeaderPlacement(ctx); {
	case err != nil:
		return nil, errorf(rpc.ErrUnavailable, "member %s cannot learn the cluster version: %v", t.self.ID, err)
	case p.Cluster() < upgrade.Imports:
		return nil, errorf(ErrClusterVersion, "this import needs cluster version %d", upgrade.Imports)
	}
	return x, nil
}

// Import checks or stores the rows of the request.
func (x *Importer) Import(ctx context.Context, rows []ImportRow) (_ Imported, err error) {
	if x.DryRun {
		err = x.check(ctx, rows)
	} else {
		err = x.write(ctx, rows)
	}
	return x.result, err
}

func (x *Importer) restoreOptions() kinds.RestoreOptions {
	return kinds.RestoreOptions{Overwrite: !x.Keep}
}

// convert returns a row in its stored form, or what is wrong with it.
func (x *Importer) convert(row *ImportRow) (out convertedRow, err error) {
	out.key = protocol.Key{Type: x.name, Name: row.Name().String()}
	isEntry := row.Entry != nil || row.Log != ""
	p := x.self.Coordinator.Placement()
	switch pinnedTo, isMissing := member.MissingPin(p, out.key, p.Count(x.name)); {
	case isMissing && !isEntry:
		err = fmt.Errorf("the key is pinned to member %.100q, which the cluster does not have; add it, or rename the key", pinnedTo)
	case x.custom == nil && isEntry:
		err = fmt.Errorf("type %s has no log", x.name)
	case x.custom == nil:
		out.pages, err = builtinPages(x.name, row)
	case row.Value != nil:
		err = errValueOutsideKV
	case !isEntry:
		out.pages, err = x.custom.PagesOf(&row.Portable, x.now)
	case row.Entry == nil || !reflect.ValueOf(row.Portable).IsZero():
		err = errors.New(`the row of an entry must contain "key", "log" and "entry", and nothing else`)
	default:
		if out.log, err = x.custom.PortableLog(row.Log); err == nil {
			out.batch, err = out.log.BatchOf(row.Entry.String(), &row.Entry.PortableEntry, x.now)
		}
	}
	return out, err
}

func (x *Importer) isExpired(row *convertedRow) bool {
	at := due.WallIn(row.pages[protocol.ExpiryPage])
	return at != 0 && at <= x.now
}

// maxRowErrorRunes limits InvalidRow.Error, which may quote a value.
const maxRowErrorRunes = 1000

// check finds the rows that write would fail on, unless other callers change the cluster meanwhile.
func (x *Importer) check(ctx context.Context, rows []ImportRow) error {
	actors := x.self.Host
	errs := make([]error, len(rows))
	unique := make([][]host.UniqueValue, len(rows))
	var claiming []int // the rows with unique values
	for i := range rows {
		if ctx.Err() != nil { // a row may take long, and nobody waits any more
			return errorf(rpc.ErrUnavailable, "only %d of %d rows were checked in time", i, len(rows))
		}
		row, err := x.convert(&rows[i])
		if err == nil && row.pages != nil && !x.isExpired(&row) {
			unique[i], err = actors.CheckImport(row.key, row.pages)
		}
		errs[i] = err
		if err == nil && len(unique[i]) > 0 {
			claiming = append(claiming, i)
		}
	}
	err := batch.Write(ctx, x.self.Caller.Limits().Queued, len(claiming), func(ctx context.Context, n int) error {
		i := claiming[n]
		key := protocol.Key{Type: x.name, Name: rows[i].Name().String()}
		for _, v := range unique[i] {
			switch isTaken, err := actors.IsTaken(ctx, key, v, x.restoreOptions()); {
			case err != nil:
				return errorf(ErrUncheckable, "cannot check the unique values: %v", err)
			case isTaken:
				errs[i] = fmt.Errorf("another key of the cluster has its value of the unique index %s", v.Index)
			}
		}
		return nil
	})
	for i := range rows {
		if errs[i] != nil {
			x.result.Invalid = append(x.result.Invalid, InvalidRow{i, fmt.Sprintf("%.*v", maxRowErrorRunes, errs[i])})
			continue
		}
		for _, v := range unique[i] {
			x.result.Unique = append(x.result.Unique, UniqueRow{i, v.Index, []byte(v.Value)})
		}
	}
	return err
}

// maxConvertedBytes limits the rows that write holds in their stored form, which can be a thousand times their JSON.
const maxConvertedBytes = 4 << 20

// ImportBytes estimates the memory that an import of rows takes besides their JSON. It converts one at a time.
func (t Type) ImportBytes(rows []ImportRow) int {
	if t.custom == nil { // their stored form is no larger
		return 0
	}
	valueBytes := t.custom.ImportedValueBytes()
	var sum, largest int
	for i := range rows {
		var text codec.JSONCounter
		text.Add(rows[i].State)
		if rows[i].Entry != nil {
			text.Add(rows[i].Entry.Value)
		}
		bytes := (text.Values+1)*valueBytes + rows[i].RawPages()*budget.PageBytes
		sum += bytes
		largest = max(largest, bytes)
	}
	return min(sum, maxConvertedBytes+min(largest, codec.MaxDecodedBytes))
}

// write stores the rows, unless one cannot be converted. Those of one key that follow each other are stored in
// their order.
func (x *Importer) write(ctx context.Context, rows []ImportRow) error {
	var held []convertedRow
	size := 0
	for i := range rows {
		row, err := x.convert(&rows[i])
		if err != nil {
			return errorf(ErrInvalid, "row %d, key %.100q: %.*v", i, row.key.Name, maxRowErrorRunes, err)
		}
		if size < maxConvertedBytes {
			held = append(held, row)
			size += row.size()
		}
	}
	for rest := rows[len(held):]; ; {
		if err := x.writeConverted(ctx, held); err != nil || len(rest) == 0 {
			return err
		}
		held = nil
		for size = 0; len(rest) > 0 && size < maxConvertedBytes; rest = rest[1:] {
			row, err := x.convert(&rest[0]) // again
			if err != nil {
				return err
			}
			held = append(held, row)
			size += row.size()
		}
	}
}

func (x *Importer) writeConverted(ctx context.Context, converted []convertedRow) error {
	keys := splitRuns(converted, func(a, b *convertedRow) bool { return a.key == b.key })
	isSameLog := func(a, b *convertedRow) bool { return a.log != nil && b.log != nil && a.log.Is(b.log) }
	return batch.Write(ctx, x.self.Caller.Limits().Queued, len(keys), func(ctx context.Context, i int) error {
		for _, run := range splitRuns(keys[i], isSameLog) {
			err := waitOutRefusals(ctx, func() error {
				if run[0].log == nil {
					return x.writeState(ctx, &run[0])
				}
				return x.writeEntries(ctx, run, &keys[i][0])
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// splitRuns splits all between the neighbours that do not belong together.
func splitRuns[T any](all []T, belongTogether func(a, b *T) bool) (runs [][]T) {
	for start, end := 0, 1; end <= len(all); end++ {
		if end == len(all) || !belongTogether(&all[end-1], &all[end]) {
			runs = append(runs, all[start:end])
			start = end
		}
	}
	return runs
}

var refusalBackoff = syncx.Backoff{First: 20 * time.Millisecond, Max: time.Second}

// waitOutRefusals calls f again while its call has not run, until ctx ends. If the client repeated the batch
// instead, the keys could soon no longer tell that from a first attempt; see protocol.MaxRetryAge.
func waitOutRefusals(ctx context.Context, f func() error) error {
	for try := 0; ; try++ {
		err := f()
		isRefused := errors.Is(err, rpc.ErrOverloaded) || errors.Is(err, rpc.ErrUnavailable)
		if !isRefused || !syncx.Sleep(ctx, refusalBackoff.Delay(try)) {
			return err
		}
	}
}

func (x *Importer) writeState(ctx context.Context, row *convertedRow) error {
	if x.isExpired(row) {
		row.isSkipped = true
		x.count(&x.result.Expired, 1)
		return nil
	}
	answer, err := x.self.Do(ctx, x.callFor(row))
	if err == nil && host.IsKept(answer.Body) {
		row.isSkipped = true
		x.count(&x.result.Kept, 1)
	}
	return err
}

// writeEntries stores entries of one log. first is the first row of their key in the batch.
func (x *Importer) writeEntries(ctx context.Context, run []convertedRow, first *convertedRow) error {
	batches := make([]logs.Batch, len(run))
	for i := range run {
		batches[i] = run[i].batch
	}
	appended, err := run[0].log.Import(ctx, x.self, first.key.Name, batches)
	switch {
	case !x.call.IsRepeat || first.isSkipped:
		x.count(&x.result.Entries, appended)
	case err == nil: // an earlier attempt may have appended some, and its count was lost with its answer
		x.count(&x.result.Entries, len(run))
	}
	return err
}

func (x *Importer) callFor(row *convertedRow) calls.Call {
	c := x.call
	c.Key = row.key
	if !x.usesPut {
		return host.ImportCall(c, row.pages, x.restoreOptions())
	}
	c.Method = kinds.Put
	c.Idempotent = true
	c.Body, _ = kinds.ValueIn(row.pages) // builtinPages has stored it
	if at := due.WallIn(row.pages[protocol.ExpiryPage]); at != 0 {
		c.TTL = time.Duration(at - x.now)
	}
	return c
}

func (x *Importer) count(n *int, added int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	*n += added
}

package logs

import (
	"context"
	"math/rand/v2"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/rpc"
)

// An import first stores a state whose log is empty, and awaits the entries up to an offset. They follow in
// any number of calls. Until the last has come, handlers cannot append. So each stored offset has the imported
// entry, and a call may be repeated, even by a later run of an import that was interrupted.

// importRequest is the body of protocol.ImportLogMethod.
type importRequest struct {
	Field   string  `json:"Field"`
	Batches []Batch `json:"Batches"` // with ascending offsets
}

type importAnswer struct {
	Done     int `json:"Done"`     // how many of the batches need not be sent again
	Appended int `json:"Appended"` // how many of those the log has awaited
}

// BeginImport adds to the pages of a new state a log that awaits the offsets from first to next-1.
func BeginImport(pages Pages, field string, first, next uint64, now int64) error {
	f := Open(pages, field)
	f.First = first
	f.Next = first
	f.head.TailFirst = first
	if first < next {
		f.head.Awaited = next
	}
	f.BeginGeneration(&protocol.Execute{Next: protocol.Stamp{Seq: rand.Uint64()}}, now) // only the owner knows the stamp of the write
	return f.Save()
}

// CanResumeImport reports whether the unfinished logs among the stored pages await the same entries as the
// imported ones.
func CanResumeImport(stored, imported protocol.Pages) bool {
	awaited := func(pages protocol.Pages, field string) uint64 { return Open(&write{base: pages}, field).head.Awaited }
	for p := range stored.Under(protocol.LogPrefix, "") {
		field, element, _ := strings.Cut(strings.TrimPrefix(p.Name, protocol.LogPrefix), "/")
		if element != "" {
			continue
		}
		if end := awaited(stored, field); end != 0 && end != awaited(imported, field) {
			return false
		}
	}
	return true
}

// checkImported returns an error while the log awaits entries.
func (f *Field) checkImported() error {
	if f.head.Awaited == 0 {
		return nil
	}
	return Refuse(rpc.ErrUnavailable, "log %s is being imported, and lacks %d entries; "+
		"if that has failed, run the import again, or delete the key", f.name, f.head.Awaited-f.Next)
}

// ImportedBatch returns the stored form of an entry, or an error if it is too large.
func ImportedBatch(field string, e Entry) (Batch, error) {
	b := Batch{Offset: e.Offset, Count: 1, Time: e.Time.UnixNano()}
	if !e.Redacted {
		b.Records = append(binenc.Append(nil, e.Key), e.Value...)
	}
	return b, checkEntry(field, e.Key, e.Value)
}

// Import passes entries to the log of a key, and returns how many of them it has awaited. It waits while
// they move to segments.
func Import(ctx context.Context, s calls.Sender, key protocol.Key, field string, batches []Batch) (appended int, _ error) {
	for len(batches) > 0 {
		q := protocol.Request{Key: key, Method: protocol.ImportLogMethod, Body: encode(&importRequest{field, batches})}
		r, err := s.Do(ctx, calls.Call{Request: q, Shown: "import", Idempotent: true})
		var answer importAnswer
		if err == nil {
			err = decode(r.Body, &answer)
		}
		if err != nil {
			return appended, err
		}
		batches = batches[min(answer.Done, len(batches)):]
		appended += answer.Appended
	}
	return appended, nil
}

// runImport appends as many of the entries in a request as the key has room for.
func (w *write) runImport() ([]byte, error) {
	var q importRequest
	if err := decode(w.e.Body, &q); err != nil {
		return nil, err
	}
	f := Open(w, q.Field)
	// The state may have grown since its entries were appended, and have no room for them now. They may then
	// exceed its limit on their way to a segment. That needs a write which can seal them; see mustSeal.
	maxTailBytes := w.e.MaxStateBytes / 4
	if f.SealTag != "" {
		// Half of the free bytes stay free, because Batch.Size is an estimate.
		maxTailBytes = min(maxTailBytes, f.TailBytes+w.e.FreeBytes()/2)
	}
	var answer importAnswer
	for _, b := range q.Batches {
		if f.head.Awaited == 0 || b.Offset < f.Next {
			answer.Done++
			continue
		}
		if b.Offset > f.Next {
			return nil, protocol.Errorf(protocol.AppInvalid, "log %s awaits offset %d, not %d", f.name, f.Next, b.Offset)
		}
		// Without a store in flight, no room will become free, so one entry must be tried anyway.
		mayWait := f.SealTag != "" || answer.Appended > 0
		if mayWait && f.TailBytes+b.Size() > maxTailBytes {
			break
		}
		if err := f.appendBatch(w.e, b); err != nil {
			return nil, protocol.Errorf(protocol.AppInvalid, "%v", err)
		}
		answer.Done++
		answer.Appended++
		if f.Next == f.head.Awaited {
			f.head.Awaited = 0
		}
	}
	if answer.Done == 0 {
		return nil, protocol.Errorf(protocol.AppRetry, "log %s waits for a segment; see: cluster messages list", f.name)
	}
	return encode(&answer), f.Save()
}

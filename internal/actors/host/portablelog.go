package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"reflect"
	"slices"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/logs"
)

// PortableEntry is an entry of a log as an export has it. Its key is separate, because JSON needs two fields for that.
type PortableEntry struct {
	Offset   uint64          `json:"offset"`
	Time     time.Time       `json:"time,omitzero"` // zero: that of the import
	Value    json.RawMessage `json:"value,omitempty"`
	Stored   []byte          `json:"raw,omitzero"`       // the stored value, if Value cannot express it
	Checksum uint32          `json:"checksum,omitempty"` // of Value, beside Stored; see Portable.Checksums
	Redacted bool            `json:"redacted,omitempty"`
}

// LogRange selects the entries from the offset From to To-1 in one generation of a log.
type LogRange struct {
	Log        string // as in Portable.Logs
	Generation uint64
	From, To   uint64
}

// portableName returns the name of a log in an export, which also has the hidden ones.
func (f *field) portableName() string { return cmp.Or(f.jsonName, f.name) }

// PortableLog returns the log that has the given name in an export.
func (d *Type) PortableLog(name string) (*Log, error) {
	i := slices.IndexFunc(d.plan, func(f field) bool { return f.isLog && f.portableName() == name })
	if i < 0 {
		return nil, fmt.Errorf("type %s has no log %.100q", d.Name, name)
	}
	return &Log{d.plan[i].jsonName, d, d.plan[i]}, nil
}

// Is reports whether l and other define the same log.
func (l *Log) Is(other *Log) bool { return l.d == other.d && l.field.name == other.field.name }

func (d *Type) isLog(storedName string) bool {
	return slices.ContainsFunc(d.plan, func(f field) bool { return f.isLog && f.name == storedName })
}

// exportLogs sets p.Logs, and returns the ranges that have entries.
func (d *Type) exportLogs(p *Portable, pages map[string][]byte) (ranges []LogRange, _ error) {
	for _, f := range d.plan {
		if !f.isLog {
			continue
		}
		b, err := logs.BoundsOf(&Pages{dirty: pages}, f.name)
		if err != nil {
			return nil, err
		}
		if b.Next > 0 {
			put(&p.Logs, f.portableName(), LogSummary{b.First, b.Next})
		}
		if b.First < b.Next {
			ranges = append(ranges, LogRange{f.portableName(), b.Generation, b.First, b.Next})
		}
	}
	return ranges, nil
}

func (d *Type) importLogs(p *Portable, pages map[string][]byte, now due.Wall) error {
	for name, b := range p.Logs {
		l, err := d.PortableLog(name)
		switch {
		case err != nil:
			return err
		case b.First > b.Next || b.Next > math.MaxInt64:
			return fmt.Errorf("log %s cannot have the offsets from %d up to %d", name, b.First, b.Next)
		}
		if err := logs.BeginImport(&Pages{dirty: pages}, l.field.name, b.First, b.Next, int64(now)); err != nil {
			return err
		}
	}
	return nil
}

// ReadRange yields a range of the log in the given pages of a key. It asks only the segments, and runs no
// interceptor. An error ends the iteration.
func (l *Log) ReadRange(ctx context.Context, s calls.Sender, key string, pages map[string][]byte, r LogRange,
) iter.Seq2[logs.Entry, error] {
	reader := l.reader(s, key)
	reader.Own = &Pages{dirty: pages}
	return func(yield func(logs.Entry, error) bool) {
		for e, err := range reader.Entries(ctx, logs.Request{Generation: r.Generation, Offset: r.From}, logs.Forward) {
			if !yield(e, err) || e.Offset+1 >= r.To {
				return
			}
		}
	}
}

// Export converts an entry of the log.
func (l *Log) Export(e logs.Entry) (PortableEntry, error) {
	out := PortableEntry{Offset: e.Offset, Time: e.Time, Redacted: e.Redacted}
	if e.Redacted {
		return out, nil
	}
	err := try(func() (err error) {
		out.Value, err = l.exported(e)
		if err != nil {
			return err
		}
		again, err := l.field.encodeElem(out.Value)
		isParsed := out.Value != nil && err == nil
		if !isParsed || !l.d.isSameValue(&l.field, l.field.elem, e.Value, again) {
			out.Value = ifReadable(out.Value)
			out.Stored = append([]byte{}, e.Value...)
			out.Checksum = checksumOf(out.Value)
		}
		return nil
	})
	return out, err
}

// exported is like JSON, but returns nil for a hidden log, and if a row has no room for it.
func (l *Log) exported(e logs.Entry) (json.RawMessage, error) {
	text, err := l.JSON(e)
	if l.Name == "" {
		return nil, err
	}
	return new(rowBudget).take(text), err
}

// BatchOf is the inverse of Export, for an entry with the given key. now is the cluster time.
func (l *Log) BatchOf(key string, p *PortableEntry, now due.Wall) (logs.Batch, error) {
	e := logs.Entry{Offset: p.Offset, Time: cmp.Or(p.Time, now.Time()), Key: key, Value: p.Stored, Redacted: p.Redacted}
	err := try(func() (err error) {
		switch {
		case !due.WallOf(e.Time).Time().Equal(e.Time):
			return errors.New("its time is not between 1970 and 2262")
		case p.Redacted && (key != "" || p.Value != nil || p.Stored != nil):
			return errors.New("it is redacted, and so cannot have a key or a value")
		case p.Redacted:
		case p.Stored != nil:
			err = l.Decode(e, reflect.New(l.field.elem).Interface())
			export := func() (json.RawMessage, error) { return l.exported(e) }
			if err == nil && isEdited(p.Value, p.Checksum, export) {
				return errEdited
			}
		case p.Value == nil:
			return errors.New("it has no value")
		default:
			e.Value, err = l.field.encodeElem(p.Value)
		}
		return err
	})
	if err != nil {
		return logs.Batch{}, fmt.Errorf("entry %d of log %s: %w", p.Offset, l.field.portableName(), err)
	}
	return logs.ImportedBatch(l.field.name, e)
}

// Import passes entries to the log of a key, and returns how many of them it has awaited; see logs.Import.
func (l *Log) Import(ctx context.Context, s calls.Sender, key string, batches []logs.Batch) (int, error) {
	return logs.Import(ctx, s, l.reader(s, key).Key, l.field.name, batches)
}

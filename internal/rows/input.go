package rows

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"chainmail/internal/actors/schema"
	"chainmail/internal/disk"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// Input is the file of an import.
type Input struct {
	io.Reader
	Name string // for errors
	Format

	Note     func(text string) // gets what was skipped, changed or assumed, for the user
	Progress func(n int)       // gets the number of rows so far
}

// States reads a whole file whose states have the given columns. The caller must close the result.
func (in Input) States(state []schema.Column) (*transfer.Spool, error) {
	return in.read(func(in Input) (*transfer.Spool, error) { return in.table(state) },
		func(in Input) (*transfer.Spool, error) { return in.objects(state) })
}

// Values is like States, for a file of `kv import`. Without a Key, that is an export.
func (in Input) Values() (*transfer.Spool, error) {
	if in.Key == "" && (in.needsCSV() || len(in.Null) > 0) {
		return nil, fmt.Errorf("%w: name the column of the keys with --key", ErrFormat)
	}
	return in.read(Input.valueTable, func(in Input) (*transfer.Spool, error) {
		if in.Key == "" {
			return in.spool(FromExport(in, in.Name))
		}
		return in.spool(asValues(fromFlatValues(in, in.Name, in.Format), new(time.Time)))
	})
}

// read decodes the text, and passes it to the function for its format.
func (in Input) read(fromCSV, fromJSON func(Input) (*transfer.Spool, error)) (spool *transfer.Spool, err error) {
	if err := in.Check(); err != nil {
		return nil, err
	}
	text := bufio.NewReader(textio.NewReaderIn(in.Reader, in.Name, in.Encoding))
	in.Reader = text
	switch {
	case in.needsCSV() || in.Key != "" && !beginsWithObject(text):
		spool, err = fromCSV(in)
	case in.Key == "" && len(in.Columns) > 0:
		return nil, fmt.Errorf("%w: --columns is for CSV and flat JSON Lines; name the field of the keys with --key", ErrFormat)
	default:
		spool, err = fromJSON(in)
	}
	if errors.Is(err, textio.ErrEncoding) && in.Encoding == "" {
		err = fmt.Errorf("%w, or name its own with --encoding, such as windows-1252", err)
	}
	return spool, err
}

// beginsWithObject reports whether a text begins like JSON. For an array, JSONLines has the advice.
func beginsWithObject(text *bufio.Reader) bool {
	start, _ := text.Peek(text.Size()) // an error comes again
	start = bytes.TrimLeft(start, jsonSpaces)
	return bytes.HasPrefix(bytes.TrimLeft(bytes.TrimPrefix(start, []byte("[")), jsonSpaces), []byte("{"))
}

func (in Input) table(state []schema.Column) (*transfer.Spool, error) {
	table, err := NewTable(in, in.Name, in.Format, LayoutOf(state), in.Progress)
	if err != nil {
		return nil, err
	}
	defer table.Close()
	in.noteAll(table.Notes())
	return in.spool(FromTable(table, in.Name))
}

func (in Input) valueTable() (*transfer.Spool, error) {
	table, err := NewCSV(in, in.Name, in.Format)
	if err != nil {
		return nil, err
	}
	defer func() { in.noteAll(table.Notes()) }() // also after an error, which a note may explain
	return in.spool(asValues(FromCSV(table), new(time.Time)))
}

// objects reads JSON Lines. It reads them again if only a later line has shown what an earlier one means.
func (in Input) objects(state []schema.Column) (*transfer.Spool, error) {
	var storage disk.Scratch
	defer storage.Close()
	copied := io.NewOffsetWriter(&storage, 0)
	s := newSpeller(in.Name, in.Format, state)
	spool, err := in.spool(fromLines(io.TeeReader(in, copied), s))
	if err != nil {
		return nil, err
	}
	notes, err := s.finish()
	in.noteAll(notes)
	if err != nil {
		spool.Close()
		return nil, err
	}
	if !s.hasGuessed() {
		return spool, nil
	}
	spool.Close()
	size, _ := copied.Seek(0, io.SeekCurrent) // cannot fail
	return in.spool(fromLines(io.NewSectionReader(&storage, 0, size), s))
}

func (in Input) spool(records iter.Seq2[transfer.Record, error]) (*transfer.Spool, error) {
	return transfer.NewSpool(records, in.Name, in.Progress)
}

func (in Input) noteAll(notes []string) {
	for _, note := range notes {
		in.Note(note)
	}
}

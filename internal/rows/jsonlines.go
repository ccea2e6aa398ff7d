package rows

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"

	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
	"chainmail/internal/textio"
)

// maxKVObjectBytes limits the text of one JSON object for kv. The largest value fits with each byte escaped.
const maxKVObjectBytes = 8 << 20

const jsonSpaces = " \t\r\n"

// JSONLines reads a file of JSON objects. An object may also span lines, as jq prints it.
type JSONLines struct {
	feed    *lineFeed
	decoder codec.JSONReader
	example string // of an object, for errors; without one, they show the whole schema
}

// NewJSONLines returns a reader of r, whose objects have at most maxBytes. name is for errors.
func NewJSONLines(r io.Reader, name string, maxBytes int) *JSONLines {
	feed := &lineFeed{lines: textio.NewLines(r, name, maxBytes), maxBytes: maxBytes}
	return &JSONLines{feed: feed, decoder: codec.NewJSONReader(feed)}
}

// Next reads the next object into v, and returns the line where it begins. After the last one it returns
// io.EOF.
func (j *JSONLines) Next(v any) (line int, err error) {
	lines := j.feed.lines
	j.feed.objectBytes = 0
	first := j.peek()
	line = lines.Number
	if first > ' ' && first != '{' {
		return line, textio.Errorf(lines.Name, line, "each line must contain one JSON object, but %s", notObject(first))
	}
	err = j.decoder.Decode(v)
	switch {
	case err == nil || errors.Is(err, j.feed.err):
		return line, err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return line, textio.Errorf(lines.Name, line, "the file ends within this object, so it may be cut off")
	case lines.Number > line:
		return line, textio.Errorf(lines.Name, line, "in the object up to line %d: %w", lines.Number, j.explain(err, v))
	}
	return line, textio.Errorf(lines.Name, line, "%w", j.explain(err, v))
}

// peek moves to the line of the next value, and returns its first byte. It returns 0 at the end or an
// error, which Decode then reports.
func (j *JSONLines) peek() byte {
	var b [1]byte
	buffered := j.decoder.Buffered()
	for n, _ := buffered.Read(b[:]); n > 0; n, _ = buffered.Read(b[:]) {
		if strings.IndexByte(jsonSpaces, b[0]) < 0 {
			return b[0]
		}
	}
	for j.feed.fill() == nil {
		if rest := strings.TrimLeft(j.feed.rest, jsonSpaces); rest != "" {
			return rest[0]
		}
		j.feed.rest = ""
	}
	return 0
}

func (j *JSONLines) explain(err error, v any) error {
	if j.example != "" {
		return schema.Suggest(err, j.example)
	}
	return schema.Explain(err, reflect.TypeOf(v).Elem())
}

// notObject says what a text that begins with first is instead.
func notObject(first byte) string {
	switch first {
	case '[':
		return "this is an array; convert it with: jq -c '.[]'"
	case '_': // as in the header _key,_expires
		return "this looks like an export as CSV, which \"actors import\" reads with --csv"
	case ',':
		return "this one has a comma outside of it"
	}
	return "this one does not begin with {; for a CSV file, name its key column with --key"
}

// lineFeed hands a decoder at most one line in each read, so that the decoder is always in the line that
// was read last.
type lineFeed struct {
	lines       *textio.Lines
	maxBytes    int    // of an object
	rest        string // of the current line
	objectBytes int    // read since the last object
	err         error  // of lines
}

// fill reads the next line that is not empty, if the current one is used up.
func (f *lineFeed) fill() error {
	for f.rest == "" && f.err == nil {
		line, end, err := f.lines.Next()
		f.err = err
		if line = strings.TrimPrefix(line, byteOrderMark); strings.TrimSpace(line) != "" {
			f.rest = line + end
		}
	}
	return f.err
}

func (f *lineFeed) Read(p []byte) (int, error) {
	if err := f.fill(); err != nil {
		return 0, err
	}
	n := copy(p, f.rest)
	f.rest = f.rest[n:]
	f.objectBytes += n
	if f.objectBytes > f.maxBytes+len("\r\n") {
		return 0, fmt.Errorf("it exceeds %d bytes", f.maxBytes)
	}
	return n, nil
}

package textio

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Error is a fault in one line of a text.
type Error struct {
	Name string // of the file; "" if the text has none
	Line int    // from 1
	Err  error
}

// Errorf returns an *Error for a line of the file name.
func Errorf(name string, line int, format string, args ...any) error {
	return &Error{name, line, fmt.Errorf(format, args...)}
}

func (e *Error) Error() string {
	if e.Name == "" {
		return fmt.Sprintf("line %d: %v", e.Line, e.Err)
	}
	return fmt.Sprintf("%s:%d: %v", e.Name, e.Line, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }

// NewReader returns the text of r as UTF-8, without its byte order mark. Invalid text ends it with an
// *Error. Errors of r are passed on unchanged.
func NewReader(r io.Reader, name string) io.Reader { return NewReaderIn(r, name, "") }

// NewReaderIn is like NewReader for a text in the named encoding, if IsEncoding accepts that. A byte order mark
// takes precedence.
func NewReaderIn(r io.Reader, name, encodingName string) io.Reader {
	d := &decoder{name: name, line: 1}
	var from transform.Transformer = transform.Nop
	if e, err := htmlindex.Get(encodingName); err == nil && e != unicode.UTF8 {
		from = e.NewDecoder()
		d.encoding = encodingName
		d.replaces = true
	}
	d.Transformer = transform.Chain(unicode.BOMOverride(from), encoding.UTF8Validator)
	return transform.NewReader(r, d)
}

// IsEncoding reports whether a name is that of an encoding, as the WHATWG defines them.
func IsEncoding(name string) bool {
	_, err := htmlindex.Get(name)
	return err == nil
}

// ErrEncoding is matched by the error for invalid text.
var ErrEncoding = errors.New("the text is not valid")

// decoder adds the line to the errors of a transformer to UTF-8.
type decoder struct {
	transform.Transformer
	name, encoding string
	line           int
	isBegun        bool
	replaces       bool // the library reports no invalid text in this encoding, but replaces it
	isAfterCR      bool
}

func (d *decoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	if !d.isBegun && len(src) > 0 {
		d.isBegun = true
		d.replaces = d.replaces || src[0] >= 0xfe // the byte order marks of UTF-16 begin with bytes that UTF-8 never has
	}
	nDst, nSrc, err = d.Transformer.Transform(dst, src, atEOF)
	if d.replaces {
		if i := bytes.IndexRune(dst[:nDst], utf8.RuneError); i >= 0 {
			nDst = i
			err = encoding.ErrInvalidUTF8
		}
	}
	for _, b := range dst[:nDst] {
		if b == '\r' || b == '\n' && !d.isAfterCR {
			d.line++
		}
		d.isAfterCR = b == '\r'
	}
	if errors.Is(err, encoding.ErrInvalidUTF8) {
		err = Errorf(d.name, d.line, "%w %s; save or send it in that encoding", ErrEncoding, cmp.Or(d.encoding, "UTF-8"))
	}
	return nDst, nSrc, err
}

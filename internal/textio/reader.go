package textio

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding"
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
func NewReader(r io.Reader, name string) io.Reader {
	toUTF8 := transform.Chain(unicode.BOMOverride(transform.Nop), encoding.UTF8Validator)
	return transform.NewReader(r, &decoder{Transformer: toUTF8, name: name, line: 1})
}

// decoder adds the line to the errors of a transformer to UTF-8.
type decoder struct {
	transform.Transformer
	name             string
	line             int
	isBegun, isUTF16 bool
	isAfterCR        bool
}

func (d *decoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	if !d.isBegun && len(src) > 0 {
		d.isBegun = true
		d.isUTF16 = src[0] >= 0xfe // its byte order marks begin with bytes that UTF-8 never has
	}
	nDst, nSrc, err = d.Transformer.Transform(dst, src, atEOF)
	if d.isUTF16 { // the library reports no invalid UTF-16, but replaces it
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
		err = Errorf(d.name, d.line, "the text is not valid UTF-8; save or send it in that encoding")
	}
	return nDst, nSrc, err
}

package textio

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

// Lines reads a text line by line.
type Lines struct {
	Name   string // of the file, for errors
	Number int    // of the line that Next has returned last, from 1

	r        *bufio.Reader
	maxBytes int
	buffer   []byte
}

// NewLines returns a reader of the text in r, whose lines may have up to maxBytes each.
func NewLines(r io.Reader, name string, maxBytes int) *Lines {
	return &Lines{Name: name, r: bufio.NewReader(NewReader(r, name)), maxBytes: maxBytes}
}

// Next returns the next line and its end, which is "\n", "\r\n", "\r", or "" at the end of the text.
// After the last line it returns io.EOF.
func (l *Lines) Next() (line, end string, err error) {
	// A bufio.Scanner would search a long line from its start again after each read.
	l.buffer = l.buffer[:0]
	for end == "" {
		_, err := l.r.Peek(1)
		if errors.Is(err, io.EOF) && len(l.buffer) > 0 {
			break
		}
		if err != nil {
			return "", "", err
		}
		chunk, _ := l.r.Peek(l.r.Buffered())
		if i := bytes.IndexAny(chunk, "\r\n"); i >= 0 {
			end = string(chunk[i : i+1])
			chunk = chunk[:i]
		}
		if len(l.buffer)+len(chunk) > l.maxBytes {
			return "", "", Errorf(l.Name, l.Number+1, "the line exceeds %d bytes", l.maxBytes)
		}
		if len(l.buffer)+len(chunk) > cap(l.buffer) { // append alone would copy a long line five times over
			l.buffer = append(make([]byte, 0, min(2*len(l.buffer)+len(chunk), l.maxBytes)), l.buffer...)
		}
		l.buffer = append(l.buffer, chunk...)
		l.r.Discard(len(chunk) + len(end))
	}
	if end == "\r" {
		if next, _ := l.r.Peek(1); string(next) == "\n" { // an error comes again with the next line
			end = "\r\n"
			l.r.Discard(1)
		}
	}
	l.Number++
	return string(l.buffer), end, nil
}

// MaxBytes limits a text that is read as a whole. Plans and token files are far smaller.
const MaxBytes = 32 << 20

var lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// ReadAll returns the text in r, with "\n" for each line end. It fails beyond MaxBytes.
func ReadAll(r io.Reader, name string) (string, error) {
	b, err := io.ReadAll(io.LimitReader(NewReader(r, name), MaxBytes+1))
	if len(b) > MaxBytes {
		return "", fmt.Errorf("%s exceeds %d bytes", name, MaxBytes)
	}
	if err != nil {
		return "", err
	}
	return lineEnds.Replace(string(b)), nil
}

// ReadFile is like ReadAll, for the file at path.
func ReadFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return ReadAll(f, path)
}

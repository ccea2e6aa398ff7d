package textio

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

func TestReadAll(t *testing.T) {
	const invalid = ": the text is not valid UTF-8; save or send it in that encoding"
	long := strings.Repeat("€\r\n", 3000)
	for in, want := range map[string]string{
		"":                                      "",
		"a":                                     "a",
		"ä\r\nb\rc\n\ufffd":                     "ä\nb\nc\n\ufffd",
		"\ufeffä\ufffd":                         "ä\ufffd",
		"\xff\xfe\xe4\x00\r\x00\n\x00":          "ä\n",
		"\xfe\xff\xd8\x3d\xde\x00":              "😀",
		long:                                    strings.Repeat("€\n", 3000),
		"a\r\nb\rB\xe4r":                        "f:3" + invalid,
		"\ufeffa\nB\xe4r":                       "f:2" + invalid,
		"a\n\xc3":                               "f:2" + invalid,
		"\xff":                                  "f:1" + invalid,
		long + "\xff" + long:                    "f:3001" + invalid,
		"\xff\xfea\x00\n\x00\x3d\xd8a\x00b\x00": "f:2" + invalid, // half a surrogate pair
		"\xff\xfea\x00b":                        "f:1" + invalid,
	} {
		for _, r := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in))} {
			got, err := ReadAll(r, "f")
			if err != nil {
				got = err.Error()
			}
			if got != want {
				t.Errorf("%.40q: got %.80q, want %.80q", in, got, want)
			}
		}
	}
}

// endless is a line without end.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

func TestReadingStopsAtTheLimit(t *testing.T) {
	if _, err := ReadAll(endless{}, "f"); err == nil || !strings.Contains(err.Error(), "f exceeds") {
		t.Errorf("ReadAll: got %v", err)
	}
	if _, _, err := NewLines(endless{}, "f", 9).Next(); err == nil || err.Error() != "f:1: the line exceeds 9 bytes" {
		t.Errorf("Next: got %v", err)
	}
}

func TestLines(t *testing.T) {
	lines := NewLines(iotest.OneByteReader(strings.NewReader("abc\r\n\rb\n\nc")), "f", 3)
	for i, want := range [][2]string{{"abc", "\r\n"}, {"", "\r"}, {"b", "\n"}, {"", "\n"}, {"c", ""}} {
		if line, end, err := lines.Next(); [2]string{line, end} != want || err != nil || lines.Number != i+1 {
			t.Errorf("got %q, %q, %v in line %d, want %q", line, end, err, lines.Number, want)
		}
	}
	if _, _, err := lines.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want the end", err)
	}
}

func TestParseDuration(t *testing.T) {
	for s, hours := range map[string]time.Duration{"7d": 168, "1d12h": 36, "1.5d": 36, "120m": 2, "0": 0} {
		if got, err := ParseDuration(s); got != hours*time.Hour || err != nil {
			t.Errorf("%s: got %v, %v, want %d h", s, got, err, int(hours))
		}
	}
	for _, s := range []string{"d", "7", "1d2", "1d-2h", "1..d", "200000d", "106751d24h", "1h2d"} {
		if got, err := ParseDuration(s); err == nil {
			t.Errorf("%s: got %v, want an error", s, got)
		}
	}
}

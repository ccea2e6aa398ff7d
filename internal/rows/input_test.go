package rows

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"chainmail/internal/actors/schema"
	"chainmail/internal/test/testenv"
)

func TestLargeRowIsRefusedBeforeItIsConverted(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t)
	const mib = 1 << 20
	for _, x := range []struct {
		start, filler string
		bytes         int64
		want          string
		maxMiB        int
	}{
		{"_key,Name\na,", "\x01", 60 * mib, "f:2: the line exceeds", 128},
		{`{"key":"a","state":{"Name":"`, "x", 60 * mib, "f:1: the line exceeds", 100},
		{"_key,Name\na,", "\x01", 5 * mib, "f:2: as JSON, the row exceeds", 64},
	} {
		in := Input{Name: "f", Progress: func(int) {}, Note: func(string) {},
			Reader: io.MultiReader(strings.NewReader(x.start), io.LimitReader(filler(x.filler[0]), x.bytes))}
		var err error
		allocated := testenv.AllocatedBytes(func() {
			if x.start[0] == '{' {
				_, err = in.States(nil)
			} else {
				in.IsCSV = true
				_, err = in.States([]schema.Column{{Name: "Name", Kind: schema.Text}})
			}
		})
		if !strings.Contains(fmt.Sprint(err), x.want) || allocated > x.maxMiB*mib {
			t.Errorf("%q: got %v after %d MiB, want %q within %d MiB", x.start, err, allocated/mib, x.want, x.maxMiB)
		}
	}
}

// filler reads as one byte without end, and allocates nothing.
type filler byte

func (f filler) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(f)
	}
	return len(p), nil
}

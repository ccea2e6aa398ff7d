package scan

import "testing"

func FuzzCopyList(f *testing.F) {
	f.Add([]byte("\x07\x01\x01\x09\x00\x01\x01k\x01k\x071.1.1@m\x01\x01\x01N\x01x"))
	f.Fuzz(func(t *testing.T, data []byte) {
		parseSums(data, "a", 2)
		parseRangeCopies(data, 2)
		if x, err := parseCopyList(data); err == nil && len(x.copies) > len(data) {
			t.Errorf("%d bytes have %d copies", len(data), len(x.copies))
		}
	})
}

package codec

import (
	"bytes"
	"testing"
)

// aliasingValue keeps the bytes that it is decoded from, without a copy.
type aliasingValue struct{ b []byte }

func (k *aliasingValue) MarshalJSON() ([]byte, error)   { return k.b, nil }
func (k *aliasingValue) UnmarshalJSON(b []byte) error   { k.b = b; return nil }
func (k *aliasingValue) MarshalBinary() ([]byte, error) { return k.b, nil }
func (k *aliasingValue) UnmarshalBinary(b []byte) error { k.b = b; return nil }

// A decoded value shares no memory with its page, even if its type keeps the bytes. If a page
// changed, its member would stop because of the wrong checksum.
func TestReadsShareNothing(t *testing.T) {
	for name, c := range map[string]Codec{"cbor": CBOR, "json": JSON, "binary": Binary, "protobuf": Protobuf} {
		c = Owned(c)
		page, err := c.Marshal(&aliasingValue{[]byte(`"kept"`)})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		was := bytes.Clone(page)
		var k aliasingValue
		if err := c.Unmarshal(page, &k); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if len(k.b) == 0 {
			t.Fatalf("%s has not read by the type's own method", name)
		}
		for i := range k.b {
			k.b[i] ^= 1
		}
		if !bytes.Equal(page, was) {
			t.Errorf("%s: the page is %q, was %q", name, page, was)
		}
	}
}

package messages

import (
	"slices"

	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// coder encodes or decodes fields, so that each format is written down once. A format is the
// sequence of its fields as in package binenc, followed by one section for each later cluster
// version; see since. Trailing bytes are an error.
type coder struct {
	decodes bool
	in      binenc.Reader
	out     []byte
	later   []laterFields
}

// laterFields are the fields that a cluster version has added to one value.
type laterFields struct {
	version int
	code    func()
}

type format interface{ code(*coder) }

// encode encodes all fields of v.
func encode(v format) []byte { return encodeFor(v, upgrade.Supported().Newest) }

// encodeFor encodes the fields of v that a cluster version allows.
func encodeFor(v format, cluster int) []byte {
	c := coder{out: make([]byte, 0, 128)}
	v.code(&c)
	end := len(c.out)
	for version := 2; version <= cluster; version++ {
		start := len(c.out)
		c.section(version)
		// Zero values are zero bytes. Without such a last section, older binaries can read v.
		if slices.ContainsFunc(c.out[start:], func(b byte) bool { return b != 0 }) {
			end = len(c.out)
		}
	}
	return c.out[:end]
}

// decode decodes data into v, and reports whether data is well-formed. The byte slices of v refer
// to data afterwards.
//
// It does not depend on the member's cluster version. A member may get newer data just before it
// learns that an upgrade is final, and must pass that on whole.
func decode(data []byte, v format) bool {
	c := coder{decodes: true, in: binenc.NewReader(data)}
	v.code(&c)
	for version := 2; c.in.More() && version <= upgrade.Supported().Newest; version++ {
		c.section(version)
	}
	return c.in.Whole()
}

// since adds fields to a format, for a cluster version above 1. They are encoded after all older
// fields of the outermost value, so the format of the first version needs no lengths or tags.
func (c *coder) since(version int, code func()) {
	c.later = append(c.later, laterFields{version, code})
}

// section encodes or decodes the fields that a cluster version has added.
func (c *coder) section(version int) {
	for i := 0; i < len(c.later); i++ { // a nested value may add more
		if c.later[i].version == version {
			c.later[i].code()
		}
	}
}

func number[T ~uint16 | ~uint64 | ~int | ~int64](c *coder, v *T) {
	if c.decodes {
		*v = T(c.in.Number())
	} else {
		c.out = binenc.AppendNumber(c.out, uint64(*v))
	}
}

func (c *coder) flag(v *bool) {
	n := 0
	if *v {
		n = 1
	}
	number(c, &n)
	if c.decodes {
		*v = n == 1
	}
}

// fixed encodes or decodes a number as 8 big-endian bytes, for times and for fields whose size
// must not change.
func fixed[T ~uint64 | ~int](c *coder, v *T) {
	if c.decodes {
		*v = T(due.WallIn(c.in.Take(8)))
	} else {
		c.out = due.Wall(*v).Append(c.out)
	}
}

func (c *coder) text(all ...*string) {
	for _, v := range all {
		if c.decodes {
			*v = c.in.Text()
		} else {
			c.out = binenc.Append(c.out, *v)
		}
	}
}

func (c *coder) bytes(v *[]byte) {
	if c.decodes {
		*v = c.in.Bytes()
	} else {
		c.out = binenc.Append(c.out, *v)
	}
}

// repeated encodes or decodes a list. Decoding fails at once if it has more than maximum items, because
// an item takes more memory than its encoding.
func repeated[T any, P interface {
	*T
	format
}](c *coder, all *[]T, maximum int) {
	n := len(*all)
	number(c, &n)
	if c.decodes && uint(n) > uint(maximum) {
		c.in.Fail()
	} else if c.decodes && n > 0 {
		*all = make([]T, n) // the items must not move, because since keeps pointers to them
	}
	for i := 0; i < n && !c.in.Bad(); i++ {
		P(&(*all)[i]).code(c)
	}
}

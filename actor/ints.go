package actor

import (
	"encoding/binary"
	"math/bits"
)

// Many messages, answers and fields are a single integer. Preparing an encoder or a decoder takes
// much longer than coding one. So MsgPack codes them here, with the same bytes as its library.

const (
	leastTiny = -32  // integers from here to 127 are their own single byte
	firstInt  = 0xd0 // 0xd0 to 0xd3 announce an integer of 1, 2, 4 or 8 bytes
)

// marshalInt returns the encoding of an int or int64, or nil if v points to something else.
func marshalInt(v any) []byte {
	var n int64
	if p, _ := v.(*int64); p != nil {
		n = *p
	} else if p, _ := v.(*int); p != nil {
		n = int64(*p)
	} else {
		return nil
	}
	if n >= leastTiny && n <= 127 {
		return []byte{byte(n)}
	}
	class := bits.Len(uint(bits.Len64(uint64(max(n, ^n))) / 8)) // it takes 1<<class bytes
	b := binary.BigEndian.AppendUint64(make([]byte, 1, 9), uint64(n))[8-1<<class:]
	b[0] = firstInt + byte(class)
	return b
}

// unmarshalInt decodes the output of marshalInt. For all other data and types, it leaves v as it
// is and reports false.
func unmarshalInt(data []byte, v any) bool {
	n, ok := parseInt(data)
	if p, _ := v.(*int64); ok && p != nil {
		*p = n
		return true
	}
	if p, _ := v.(*int); ok && p != nil && int64(int(n)) == n {
		*p = int(n)
		return true
	}
	return false
}

func parseInt(data []byte) (n int64, ok bool) {
	if len(data) == 0 {
		return 0, false
	}
	if n = int64(int8(data[0])); n >= leastTiny {
		return n, len(data) == 1
	}
	if class := data[0] - firstInt; class > 3 || len(data) != 1+1<<class {
		return 0, false
	}
	n = int64(int8(data[1]))
	for _, b := range data[2:] {
		n = n<<8 | int64(b)
	}
	return n, true
}

// Package kinds implements the built-in actor types kv (one value per key) and counter. It also
// implements what all actor types share: the @active marker, long polls of watchers, and restore
// from a snapshot. Handlers are pure: their result depends only on the state and the message.
package kinds

import (
	"encoding/binary"
	"math"
	"strconv"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Handler runs one message of an actor type on the state of its key. It returns the answer and the
// changes to the pages. A read changes nothing.
type Handler func(state protocol.Pages, method string, body []byte) ([]byte, []protocol.Change, error)

// MaxValue is the maximum size of a kv value, in bytes.
const MaxValue = 1 << 20

// Names of the built-in actor types, their methods and their pages.
const (
	KV      = "kv"
	Counter = "counter"

	Get    = "get"
	Put    = "put"
	CAS    = "cas"
	Delete = "delete"
	Add    = "add"

	valuePage = "v"
	countPage = "n"
)

// Builtin returns the handlers of the built-in types, by type name.
func Builtin() map[string]Handler {
	return map[string]Handler{KV: kv, Counter: counter}
}

// kv runs a message of the built-in key-value type, whose methods are "get", "put", "cas" and
// "delete". The body of "put" is the value, that of "cas" is encoded by AppendCAS, and the others
// have none. The answer to "get" is encoded by AppendValue. The answer to "delete" is one byte, 1
// if there was a value.
func kv(state protocol.Pages, method string, body []byte) ([]byte, []protocol.Change, error) {
	if method == Put {
		return kvPut(body)
	}
	if err := CheckExpiry(state); err != nil && method != Delete { // Put and Delete repair the key
		return nil, nil, err
	}
	p, ok := state.Get(valuePage)
	switch method {
	case Get:
		if !ok {
			return nil, nil, protocol.Errorf(protocol.AppNotFound, "the key has no value")
		}
		return AppendValue(nil, p.Stamp, p.Data), nil, nil
	case CAS:
		expect, value, err := ParseCAS(body)
		if err != nil {
			return nil, nil, err
		}
		have := ""
		if ok {
			// Use the page's stamp. That of the key also changes with each new activation.
			have = p.Stamp.String()
		}
		if have != expect {
			return nil, nil, protocol.Errorf(protocol.AppStampMismatch,
				"expected stamp %q, but the current stamp is %q; read it again and retry", expect, have)
		}
		return kvPut(value)
	case Delete:
		if !ok {
			return []byte{0}, nil, nil
		}
		return []byte{1}, []protocol.Change{{Delete: true}}, nil
	}
	return nil, nil, protocol.Errorf(protocol.AppInvalid,
		`kv has no method %q; its methods are "get", "put", "cas" and "delete"`, method)
}

func kvPut(value []byte) ([]byte, []protocol.Change, error) {
	if len(value) > MaxValue {
		return nil, nil, protocol.Errorf(protocol.AppInvalid, "value is %d bytes; at most %d are allowed",
			len(value), MaxValue)
	}
	return nil, changed(valuePage, value), nil // not copied, because bodies never change
}

// counter runs a message of the built-in counter type. The body of method "add" is the signed
// amount, and "get" has no body. Both return the current sum. Numbers are encoded by AppendInt.
func counter(state protocol.Pages, method string, body []byte) ([]byte, []protocol.Change, error) {
	var n int64
	if p, ok := state.Get(countPage); ok {
		if len(p.Data) != 8 {
			return nil, nil, protocol.Errorf(protocol.AppInvalid, "the counter's page is %d bytes, want 8", len(p.Data))
		}
		n = int64(binary.BigEndian.Uint64(p.Data))
	}
	switch method {
	case Get:
		return AppendInt(nil, n), nil, nil
	case Add:
		d, err := ParseInt(body)
		if err != nil {
			return nil, nil, err
		}
		if d > 0 && n > math.MaxInt64-d || d < 0 && n < math.MinInt64-d {
			return nil, nil, protocol.Errorf(protocol.AppInvalid, "%d and %d do not fit into 64 bits", n, d)
		}
		// Encode twice: the caller may modify the answer, but the page must stay immutable.
		return AppendInt(nil, n+d), changed(countPage, AppendInt(nil, n+d)), nil
	}
	return nil, nil, protocol.Errorf(protocol.AppInvalid, `counter has no method %q; its methods are "add" and "get"`,
		method)
}

// changed returns a change list that writes one page. It has spare capacity for the page that the
// dedup table appends.
func changed(page string, data []byte) []protocol.Change {
	return append(make([]protocol.Change, 0, 2), protocol.Change{Name: page, Data: data})
}

// AppendInt encodes a counter's number in 8 bytes, big-endian.
func AppendInt(dst []byte, n int64) []byte { return binary.BigEndian.AppendUint64(dst, uint64(n)) }

// ParseInt decodes a counter's sum or increment from 8 big-endian bytes.
func ParseInt(b []byte) (int64, error) {
	if len(b) != 8 {
		return 0, protocol.Errorf(protocol.AppInvalid, "the number is %d bytes, want 8", len(b))
	}
	return int64(binary.BigEndian.Uint64(b)), nil
}

// AppendCAS encodes the body of a compare-and-swap: the expected stamp and the new value. The stamp
// is "" for a key that should have no value.
func AppendCAS(dst []byte, expect string, value []byte) []byte {
	return append(binenc.Append(dst, expect), value...)
}

// ParseCAS decodes the body of a compare-and-swap request: the expected stamp and the new value.
func ParseCAS(b []byte) (expect string, value []byte, err error) {
	r := binenc.NewReader(b)
	expect = r.Text()
	if r.Bad() {
		return "", nil, protocol.Errorf(protocol.AppInvalid, "the compare-and-swap has no expected stamp")
	}
	return expect, r.Rest(), nil
}

// AppendValue encodes the answer to a read of a kv key: its value, and the stamp of the write that
// set it.
func AppendValue(dst []byte, s protocol.Stamp, value []byte) []byte {
	return AppendCAS(dst, s.String(), value)
}

// ParseValue decodes the answer to a read of a kv key: its value, and the stamp of the write that
// set it.
func ParseValue(b []byte) (stamp string, value []byte, err error) { return ParseCAS(b) }

// ParseBool decodes an answer of one byte, such as that to a delete of a kv key.
func ParseBool(b []byte) (bool, error) {
	if len(b) != 1 || b[0] > 1 {
		return false, protocol.Errorf(protocol.AppInvalid, "cannot decode an answer of %d bytes as a boolean", len(b))
	}
	return b[0] == 1, nil
}

// ValueIn returns the value in the pages of a kv key.
func ValueIn(pages map[string][]byte) ([]byte, error) {
	value, isStored := pages[valuePage]
	if !isStored {
		return nil, Undecodable(valuePage, "a value")
	}
	return value, nil
}

// SumIn returns the current value of a counter, given the pages of its key.
func SumIn(pages map[string][]byte) (int64, error) { return ParseInt(pages[countPage]) }

// ParseStamp parses a stamp from its text form, version.number.sequence@member.
func ParseStamp(text string) (s protocol.Stamp, err error) {
	numbers, member, _ := strings.Cut(text, "@")
	parts := strings.Split(numbers, ".")
	if len(parts) == 3 && len(member) <= math.MaxUint8 {
		s.Epoch.Member = member
		for i, n := range [...]*uint64{&s.Epoch.Version, &s.Epoch.Number, &s.Seq} {
			*n, err = strconv.ParseUint(parts[i], 10, 64)
			if err != nil {
				break
			}
		}
	}
	if err != nil || s.String() != text {
		return protocol.Stamp{}, protocol.Errorf(protocol.AppInvalid,
			"%q is not a stamp; a stamp is written version.number.sequence@member", text)
	}
	return s, nil
}

// Undecodable returns the error for a stored page that does not contain what it should.
func Undecodable(page, what string) error {
	return protocol.Errorf(protocol.AppFailed, "page %s does not contain %s; restore the key from a snapshot, or delete it", page, what)
}

// CheckExpiry returns an error if a key's expiry cannot be decoded. The key would outlive its TTL.
func CheckExpiry(state protocol.Pages) error {
	if data, isStored := state.Data(protocol.ExpiryPage); isStored && len(data) < 8 {
		return Undecodable(protocol.ExpiryPage, "a time")
	}
	return nil
}

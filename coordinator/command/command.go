package command

import (
	"cmp"
	"encoding"
	"fmt"
	"reflect"
	"unicode/utf8"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/upgrade"
)

// MaxBytes is the maximum size of an encoded command, in bytes.
const MaxBytes = 1 << 20

// Encode encodes a command as a Raft log entry: a format byte, followed by MessagePack. The
// format is the lowest cluster version that allows the command. A binary that is too old for a
// command can therefore stop at that entry and report which version it needs.
func Encode(c membership.Command) ([]byte, error) {
	c.Format = c.MinVersion()
	b := append([]byte{c.Format}, msgpack.Marshal(c)...)
	if len(b) > MaxBytes {
		return nil, fmt.Errorf("command is %d bytes; at most %d are allowed", len(b), MaxBytes)
	}
	// Followers refuse an entry that they cannot decode, so it would block the leader's log.
	if err := decodeBody(b[1:], new(membership.Command)); err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// Decode parses a Raft log entry. It rejects unknown fields and trailing bytes. An error
// matches ErrShort, ErrVersion or ErrCorrupt of package membership.
func Decode(b []byte) (membership.Command, error) {
	var c membership.Command
	if len(b) == 0 {
		return c, fmt.Errorf("decode command: %w", membership.ErrShort)
	}
	if b[0] == 0 {
		return c, fmt.Errorf("decode command of format %d: %w", b[0], membership.ErrVersion)
	}
	if err := membership.Readable(upgrade.Supported(), int(b[0])); err != nil {
		return c, fmt.Errorf("decode command: %w", err)
	}
	if len(b) > MaxBytes {
		return c, fmt.Errorf("decode command of %d bytes: %w", len(b), membership.ErrCorrupt)
	}
	if err := decodeBody(b[1:], &c); err != nil {
		return c, fmt.Errorf("decode command: %w: %w", membership.ErrCorrupt, err)
	}
	if f := c.MinVersion(); f != b[0] {
		return c, fmt.Errorf("decode command of format %d with the first byte %d: %w", f, b[0], membership.ErrCorrupt)
	}
	return c, nil
}

// IsUndecodable reports whether a Raft log entry is garbage that all members can safely skip,
// because no version of this software, past or future, could have written it as a command. Every
// command starts with a format byte, and its field Format repeats that number. Future versions must
// keep this layout, so that all versions agree on which entries are undecodable.
func IsUndecodable(b []byte) bool {
	if _, err := Decode(b); err == nil {
		return false
	}
	if len(b) == 0 || b[0] == 0 {
		return true
	}
	var head struct{ Format uint8 }
	if err := msgpack.Unmarshal(b[1:], &head); err != nil {
		return true
	}
	return head.Format != b[0]
}

func decodeBody(b []byte, c *membership.Command) error {
	if err := msgpack.UnmarshalStrict(b, c); err != nil {
		return err
	}
	return validate(reflect.ValueOf(c))
}

// enumeration is a pointer to a number whose valid values have names.
type enumeration interface {
	fmt.Stringer
	encoding.TextUnmarshaler
}

// validate rejects decoded values that must not enter a placement, whose snapshots are JSON.
func validate(v reflect.Value) error {
	switch v.Kind() {
	case reflect.String:
		// JSON replaces invalid bytes, so a member that restores a snapshot would diverge.
		if !utf8.ValidString(v.String()) {
			return fmt.Errorf("string %.64q is not valid UTF-8", v.String())
		}
	case reflect.Uint8:
		// A snapshot with a value that has no name could not be restored.
		if e, ok := v.Addr().Interface().(enumeration); ok {
			return e.UnmarshalText([]byte(e.String()))
		}
	case reflect.Pointer:
		return validate(v.Elem())
	case reflect.Slice:
		if v.Type() == reflect.TypeFor[[]byte]() {
			return nil
		}
		for i := range v.Len() {
			if err := validate(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); !f.IsExported() && !f.Anonymous { // not decoded
				continue
			}
			if err := validate(v.Field(i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			if err := cmp.Or(validate(key), validate(value)); err != nil {
				return err
			}
		}
	}
	return nil
}

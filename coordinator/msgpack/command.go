package msgpack

import (
	"bytes"
	"fmt"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// MaxCommand is the maximum size of an encoded command, in bytes.
const MaxCommand = 1 << 20

// EncodeCommand encodes a command as a Raft log entry: a format byte, followed by MessagePack. The
// format is the lowest cluster version that allows the command. A binary that is too old for a
// command can therefore stop at that entry and report which version it needs.
func EncodeCommand(c membership.Command) ([]byte, error) {
	c.Format = c.MinVersion()
	b := append([]byte{c.Format}, Marshal(c)...)
	if len(b) > MaxCommand {
		return nil, fmt.Errorf("command has %d bytes; at most %d are allowed", len(b), MaxCommand)
	}
	// Followers refuse an entry that they cannot decode, so it would block the leader's log.
	if err := decode(strict, b[1:], new(membership.Command)); err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// DecodeCommand parses a Raft log entry. It rejects unknown fields and trailing bytes. An error
// matches ErrShort, ErrVersion or ErrCorrupt of package membership.
func DecodeCommand(b []byte) (membership.Command, error) {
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
	if len(b) > MaxCommand {
		return c, fmt.Errorf("decode command of %d bytes: %w", len(b), membership.ErrCorrupt)
	}
	if err := decode(strict, b[1:], &c); err != nil {
		return c, fmt.Errorf("decode command: %w: %w", membership.ErrCorrupt, err)
	}
	if f := c.MinVersion(); f != b[0] {
		return c, fmt.Errorf("decode command of format %d with the first byte %d: %w", f, b[0], membership.ErrCorrupt)
	}
	return c, nil
}

// Meaningless reports whether a Raft log entry is garbage that all members can safely skip,
// because no version of this software, past or future, could have written it as a command. Every
// command starts with a format byte, and its field Format repeats that number. Future versions must
// keep this layout, so that all versions agree on which entries are meaningless.
func Meaningless(b []byte) bool {
	if _, err := DecodeCommand(b); err == nil {
		return false
	}
	if len(b) == 0 || b[0] == 0 {
		return true
	}
	// Entries used to be JSON. A member must refuse such a log, instead of skipping all of it.
	if bytes.HasPrefix(b[1:], []byte(`{"Format":`)) {
		return false
	}
	var head struct{ Format uint8 }
	if err := Unmarshal(b[1:], &head); err != nil {
		return true
	}
	return head.Format != b[0]
}

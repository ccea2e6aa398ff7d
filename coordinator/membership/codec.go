package membership

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"

	"chainmail/internal/upgrade"
)

// Errors of Decode and Restore.
var (
	ErrShort   = errors.New("short")
	ErrVersion = errors.New("unknown format version")
	ErrCorrupt = errors.New("corrupt")
)

const (
	// MaxCommand is the maximum size of an encoded command, in bytes.
	MaxCommand = 1 << 20

	snapshotMagic   = "CMSN"
	snapshotVersion = 1
	snapshotHead    = 4 + 1 + 3 + 8 // magic, version, cluster version, zero, length of the body
	// MaxSnapshot is the maximum size of a snapshot's body, in bytes.
	MaxSnapshot = 256 << 20
)

// Encode encodes a command as a Raft log entry: a format byte, followed by JSON. The format is the
// lowest cluster version that allows the command. A binary that is too old for a command can
// therefore stop at that entry and report which version it needs.
func Encode(c Command) ([]byte, error) {
	c.Format = format(c)
	b, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	if len(b) >= MaxCommand {
		return nil, fmt.Errorf("command has %d bytes; at most %d are allowed", len(b), MaxCommand)
	}
	return append([]byte{c.Format}, b...), nil
}

func format(c Command) uint8 { return uint8(needs(reflect.ValueOf(c))) }

// Decode parses a Raft log entry written by Encode. It rejects unknown fields and trailing bytes.
// An error matches ErrShort, ErrVersion or ErrCorrupt.
func Decode(b []byte) (Command, error) {
	var c Command
	if len(b) == 0 {
		return c, fmt.Errorf("decode command: %w", ErrShort)
	}
	if b[0] == 0 {
		return c, fmt.Errorf("decode command of format %d: %w", b[0], ErrVersion)
	}
	if err := Readable(upgrade.Supported(), int(b[0])); err != nil {
		return c, fmt.Errorf("decode command: %w", err)
	}
	if len(b) > MaxCommand {
		return c, fmt.Errorf("decode command of %d bytes: %w", len(b), ErrCorrupt)
	}
	if err := decodeStrict(b[1:], &c); err != nil {
		return c, fmt.Errorf("decode command: %w: %w", ErrCorrupt, err)
	}
	if f := format(c); f != b[0] {
		return c, fmt.Errorf("decode command of format %d with the first byte %d: %w", f, b[0], ErrCorrupt)
	}
	return c, nil
}

// Meaningless reports whether a Raft log entry is garbage that all members can safely skip,
// because no version of this software, past or future, could have written it as a command. Every
// command starts with a format byte, and its JSON repeats that number. Future versions must keep
// this layout, so that all versions agree on which entries are meaningless.
func Meaningless(b []byte) bool {
	if _, err := Decode(b); err == nil {
		return false
	}
	var head struct{ Format uint8 }
	return len(b) == 0 || b[0] == 0 || json.Unmarshal(b[1:], &head) != nil || head.Format != b[0]
}

func decodeStrict(b []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("bytes after the end")
	}
	return nil
}

// Snapshot encodes a placement as a Raft snapshot. The parts are the magic "CMSN", a version byte,
// the cluster version, two zero bytes, the length of the body (8 bytes, big-endian), the body
// (JSON), and the SHA-256 of everything before it.
func Snapshot(p *Placement) ([]byte, error) {
	body, err := json.Marshal(p)
	if err != nil {
		return nil, err
	}
	out := append([]byte(snapshotMagic), snapshotVersion, uint8(p.ClusterVersion), 0, 0)
	out = binary.BigEndian.AppendUint64(out, uint64(len(body)))
	out = append(out, body...)
	sum := sha256.Sum256(out)
	return append(out, sum[:]...), nil
}

// Restore decodes a placement from a Raft snapshot, as written by Snapshot. An error matches
// ErrShort, ErrVersion or ErrCorrupt.
func Restore(b []byte) (*Placement, error) {
	if len(b) < snapshotHead+sha256.Size {
		return nil, fmt.Errorf("restore snapshot of %d bytes: %w", len(b), ErrShort)
	}
	if string(b[:4]) != snapshotMagic || b[6]|b[7] != 0 {
		return nil, fmt.Errorf("restore snapshot: it does not begin like a snapshot: %w", ErrCorrupt)
	}
	if b[4] != snapshotVersion {
		return nil, fmt.Errorf("restore snapshot of version %d: %w", b[4], ErrVersion)
	}
	if err := Readable(upgrade.Supported(), int(b[5])); err != nil {
		return nil, fmt.Errorf("restore snapshot: %w", err)
	}
	n := binary.BigEndian.Uint64(b[8:])
	switch have := uint64(len(b) - snapshotHead - sha256.Size); {
	case n > MaxSnapshot || have > n:
		return nil, fmt.Errorf("restore snapshot: body has %d bytes, but its head says %d: %w", have, n, ErrCorrupt)
	case have < n:
		return nil, fmt.Errorf("restore snapshot: body has %d bytes, but its head says %d: %w", have, n, ErrShort)
	}
	end := snapshotHead + int(n)
	if sum := sha256.Sum256(b[:end]); !bytes.Equal(sum[:], b[end:]) {
		return nil, fmt.Errorf("restore snapshot: checksum differs: %w", ErrCorrupt)
	}
	p := new(Placement)
	if err := decodeStrict(b[snapshotHead:end], p); err != nil {
		return nil, fmt.Errorf("restore snapshot: %w: %w", ErrCorrupt, err)
	}
	return p, nil
}

// Digest returns a hash of a placement, which members compare to detect that one has diverged.
// Equal placements have equal digests on every member. Members that run different versions also
// compare digests, so a new field must be omitted from the JSON while it is unset.
func Digest(p *Placement) uint64 {
	b, err := json.Marshal(p) // deterministic: fields are in struct order, map keys are sorted
	if err != nil {
		panic("membership: placement cannot be encoded: " + err.Error())
	}
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:8])
}

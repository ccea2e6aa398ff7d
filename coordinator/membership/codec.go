package membership

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"chainmail/internal/upgrade"
	"chainmail/internal/view"
)

// Errors of Restore and command.Decode.
var (
	ErrShort   = errors.New("short")
	ErrVersion = errors.New("unknown format version")
	ErrCorrupt = errors.New("corrupt")
)

const (
	snapshotMagic   = "CMSN"
	snapshotVersion = 1
	snapshotHead    = 4 + 1 + 3 + 8 // magic, version, cluster version, zero, length of the body
	// MaxSnapshot is the maximum size of a snapshot's body, in bytes.
	MaxSnapshot = 256 << 20
)

// snapshotBody is the JSON in a Raft snapshot. Unlike that of a Placement, it has the secret.
type snapshotBody struct {
	Placement
	Secret view.Secret `json:"sum_key,omitzero"`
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
	body, err := json.Marshal(snapshotBody{*p, p.SumKey})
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
	magic := string(b[:4])
	version := b[4]
	clusterVersion := int(b[5])
	reserved := binary.BigEndian.Uint16(b[6:])
	if magic != snapshotMagic || reserved != 0 {
		return nil, fmt.Errorf("restore snapshot: it does not begin like a snapshot: %w", ErrCorrupt)
	}
	if version != snapshotVersion {
		return nil, fmt.Errorf("restore snapshot of version %d: %w", version, ErrVersion)
	}
	// Check this before the body, whose newer fields would look like corruption.
	if err := Readable(upgrade.Supported(), clusterVersion); err != nil {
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
	var body snapshotBody
	if err := decodeStrict(b[snapshotHead:end], &body); err != nil {
		return nil, fmt.Errorf("restore snapshot: %w: %w", ErrCorrupt, err)
	}
	body.SumKey = body.Secret
	return &body.Placement, nil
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

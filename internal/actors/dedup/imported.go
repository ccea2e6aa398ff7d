package dedup

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// This file has the records that a restore imports from a snapshot of store format 7; see
// snapshot.Chain.Converted. That format has only a hash of the actor and the idempotency key. So the
// restore cannot give an outcome to its actor, and each call must look for it until the last one expires.

// ImportedPrefix begins the names of the imported records.
const ImportedPrefix = "@call/"

const (
	// ImportedMessageType is the type of the message in an imported Outcome. It means that the two other
	// hashes are the beginnings of those of format 7.
	ImportedMessageType = 7
	// Pending is the lifetime of an imported Outcome whose call has not run. Its record sends that call
	// as a durable message.
	Pending due.Wall = math.MaxInt64
)

// ImportedRecordKey returns the key of the record that a restore may have imported for a call.
func ImportedRecordKey(q *protocol.Request) protocol.Key {
	name := base64.RawURLEncoding.EncodeToString(hashOfFormat7(q.Key.Type, q.Key.Name, q.IdempotencyKey))
	return protocol.Key{Type: protocol.OutcomeType, Name: ImportedPrefix + name}
}

// IsImported reports whether a key is an imported record.
func IsImported(typ, name string) bool {
	return typ == protocol.OutcomeType && strings.HasPrefix(name, ImportedPrefix)
}

// ImportExpiresAt returns until when calls must look for the imported record with these pages.
func ImportExpiresAt(pages map[string][]byte, now due.Wall) due.Wall {
	if at := Outcome(pages[recordPage]).ExpiresAt(); at != Pending {
		return at
	}
	return now.Add(DefaultRetention)
}

// CompleteRecord returns the changes that store the result of a call in its Pending record.
func CompleteRecord(state protocol.Pages, appCode uint16, text string, body []byte, now due.Wall) []protocol.Change {
	pending := ReadRecord(state)
	if len(pending) < lifetimeBytes+callHashBytes { // Repeat reports that it cannot be decoded
		return nil
	}
	expiresAt := now.Add(DefaultRetention)
	o := slices.Concat(expiresAt.Append(nil), expiresAt.Append(nil), pending[lifetimeBytes:][:callHashBytes])
	// The outcome of a message does not tell whether a handler that has failed had side effects.
	x := &protocol.Executed{AppCode: appCode, HasSideEffects: appCode != 0, Text: text, Body: body}
	o = AppendResult(o, protocol.Stamp{}, x)
	return []protocol.Change{{Name: recordPage, Data: o}, due.Expiry{At: expiresAt}.Change()}
}

func hashImportedMethod(q *protocol.Request) uint64 {
	return binary.BigEndian.Uint64(hashOfFormat7(q.Method, q.TTL.String()))
}

func hashImportedBody(body []byte) uint64 {
	return binary.BigEndian.Uint64(hashOfFormat7(string(body)))
}

func hashOfFormat7(parts ...string) []byte {
	var b []byte
	for _, p := range parts {
		b = binenc.Append(b, p)
	}
	sum := sha256.Sum256(b)
	return sum[:16]
}

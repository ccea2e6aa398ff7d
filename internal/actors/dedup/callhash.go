package dedup

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/upgrade"
)

// Message knows which encodings of a method's message mean the same; see codec.Message. Where it is nil,
// only equal bytes do.
type Message interface {
	// SetFields returns the same bytes for all encodings of a message, or nil.
	SetFields(body []byte) []byte
	// Encodings yields some other encodings of a message.
	Encodings(body []byte) iter.Seq[[]byte]
}

// callHash identifies what a call asks for, so that an idempotency key cannot be used for something else.
type callHash struct {
	method uint64 // with the TTL
	// fields is the hash of Message.SetFields. Before upgrade.SetFieldHashes it is the
	// protocol.Request.MessageType, which only the members of version 0.1.0 read.
	fields uint64
	body   uint64
}

func hashCall(e *protocol.Execute, m Message) callHash {
	body := comparedBody(&e.Request, m)
	call := callHash{method: hashMethod(&e.Request), body: hashBytes(body)}
	if e.Cluster < upgrade.SetFieldHashes {
		call.fields = e.MessageType
	} else {
		call.fields = hashSetFields(body, m)
	}
	return call
}

// comparedBody leaves out the annotation of a message, because a call and its repeat may be sent on both sides of
// an upgrade, or from machines in different zones.
func comparedBody(q *protocol.Request, m Message) []byte {
	if m == nil {
		return q.Body
	}
	return codec.WithoutAnnotation(q.Body)
}

func hashMethod(q *protocol.Request) uint64 {
	var buffer [64]byte
	return hashBytes(append(binary.BigEndian.AppendUint64(buffer[:0], uint64(q.TTL)), q.Method...))
}

// hashSetFields returns 0 if the message has no fields to compare.
func hashSetFields(body []byte, m Message) uint64 {
	if m == nil {
		return 0
	}
	if fields := m.SetFields(body); fields != nil {
		return hashBytes(fields)
	}
	return 0
}

func hashBytes(data []byte) uint64 {
	sum := sha256.Sum256(data)
	return binary.BigEndian.Uint64(sum[:])
}

// isRepeatedBy is the rule for repeats: the method must be the same, and so must the set fields of the
// message. Nothing that the sender says about its program counts.
func (first callHash) isRepeatedBy(q *protocol.Request, m Message) bool {
	method, hashBody := hashMethod(q), hashBytes
	if first.fields == ImportedMessageType {
		method, hashBody = hashImportedMethod(q), hashImportedBody
	}
	body := comparedBody(q, m)
	isUndecodable := q.IsRepeatOnly && len(q.Body) == 0
	switch {
	case method != first.method || isUndecodable:
		return false
	case hashBody(body) == first.body:
		return true
	case m == nil:
		return false
	case first.fields != 0 && hashSetFields(body, m) == first.fields:
		return true
	}
	// An older outcome has only the hash of its bytes, so those must be found again.
	for other := range m.Encodings(body) {
		if hashBody(other) == first.body {
			return true
		}
	}
	return false
}

package protocol

import (
	"strings"

	"chainmail/internal/view"
)

// A record is a key that holds one outcome for which its actor had no room; see package dedup. It has the
// token and the replica count of its actor. So it has the same replicas, and a snapshot reads it next.
//
// The records of cluster version 1, and imported ones, have the type OutcomeType and tokens of their own.

// RecordIDBytes is the length of the ID with which the name of a record begins.
const RecordIDBytes = 22

// IsRecordType reports whether the keys of a type are records.
func IsRecordType(typ string) bool { return strings.HasSuffix(typ, view.RecordSuffix) }

// Record returns the key of a record of the actor k. The ID must not have an "@"; see PinnedTo.
func (k Key) Record(id string) Key { return Key{Type: k.Type + view.RecordSuffix, Name: id + k.Name} }

// Actor is the inverse of Record. It returns all other keys unchanged.
func (k Key) Actor() Key {
	if !IsRecordType(k.Type) || k.Type == OutcomeType {
		return k
	}
	return Key{Type: view.PlacedAs(k.Type), Name: k.Name[min(RecordIDBytes, len(k.Name)):]}
}

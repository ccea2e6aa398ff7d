package scan

import (
	"encoding/binary"
	"errors"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// appendPages encodes the pages of a copy for a listing of keys: those of the actor's state and,
// in a backup, those of durable messages and outcomes.
func appendPages(dst []byte, ps []protocol.Page, isBackup bool) []byte {
	n := 0
	for _, p := range ps {
		if isListedPage(p.Name, isBackup) {
			n++
		}
	}
	dst = binary.AppendUvarint(dst, uint64(n))
	for _, p := range ps {
		if isListedPage(p.Name, isBackup) {
			dst = binenc.Append(binenc.Append(dst, p.Name), p.Data)
		}
	}
	return dst
}

// isListedPage reports whether a page belongs in a listing. The pages of the state always do, and
// those of durable messages and outcomes do in a backup.
func isListedPage(page string, isBackup bool) bool {
	return protocol.IsStatePage(page) || isBackup && !protocol.IsDedupPage(page)
}

// appendStanding begins an answer with what held throughout all reads for it: the placement
// version, and 1 or 0 for Holds and for Gained. The time on this member's clock follows.
func (r *Scanner) appendStanding(dst []byte, reads []protocol.Standing) []byte {
	standing := reads[0]
	for _, s := range reads {
		standing = standing.And(s)
	}
	dst = appendBool(appendBool(binary.AppendUvarint(dst, standing.Version), standing.Holds), standing.Gained)
	return binary.AppendUvarint(dst, r.Engine.Wall())
}

// readStanding returns an answer with the fields that appendStanding has encoded.
func readStanding(in *binenc.Reader) *copyList {
	standing := protocol.Standing{Version: in.Number(), Holds: in.Number() == 1, Gained: in.Number() == 1}
	return &copyList{Standing: standing, now: due.Wall(in.Number()), copies: map[string]replicaCopy{}}
}

var errMalformed = errors.New("the message between members cannot be read; do they run the same version?")

func appendBool(dst []byte, is bool) []byte {
	if is {
		return append(dst, 1)
	}
	return append(dst, 0)
}

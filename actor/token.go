package actor

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// NextToken returns a number that is higher than any that it returned to a committed handler of
// this key. Use it for fencing tokens, receipts and IDs that others rely on. A counter in the
// state is not enough for those, because a delete, a restore or a declared loss would set it back.
//
// The numbers are not consecutive. They are at least the Unix time in microseconds, so they fit into
// the 53 bits of a JSON number. If the key has lost its last number, the next one is higher provided
// that the owner's clock has passed the time at which the lost one was issued.
//
// In a query, NextToken makes the query fail.
func (t *Turn) NextToken() (token uint64) {
	t.must("NextToken", func() {
		token = max(t.lastToken()+1, uint64(max(time.Now().UnixMicro(), 0)))
		t.token = token
		t.later = append(t.later, func() []core.Change { return []core.Change{kinds.TokenChange(token)} })
	})
	return token
}

// LastToken returns the last result of NextToken for this key, or 0. After a restore, it may be higher
// than the tokens in the state. In a query, LastToken makes the query fail.
func (t *Turn) LastToken() (token uint64) {
	t.must("LastToken", func() { token = t.lastToken() })
	return token
}

func (t *Turn) lastToken() uint64 { return max(t.token, kinds.LastToken(t.i.st.kept)) }

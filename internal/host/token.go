package host

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// NextToken implements actor.Turn.NextToken.
func (t *Turn) NextToken() (token uint64) {
	t.must("NextToken", func() {
		token = max(t.lastToken()+1, uint64(max(time.Now().UnixMicro(), 0)))
		t.token = token
		t.later = append(t.later, func() []core.Change { return []core.Change{kinds.TokenChange(token)} })
	})
	return token
}

// LastToken implements actor.Turn.LastToken.
func (t *Turn) LastToken() (token uint64) {
	t.must("LastToken", func() { token = t.lastToken() })
	return token
}

func (t *Turn) lastToken() uint64 { return max(t.token, kinds.LastToken(t.i.st.base)) }

package host

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
)

// NextToken issues a fencing token: a number above all earlier ones of this key. It is stored if
// the handler succeeds. See actor.Turn.NextToken.
func (t *Turn) NextToken() (token uint64) {
	t.mutateOrReport("NextToken", func() {
		// The cluster time keeps tokens rising after a declared loss, and long after a Delete.
		token = max(t.lastToken()+1, uint64(t.Now().UnixMicro()))
		t.token = token
		t.deferred = append(t.deferred, func() []protocol.Change { return []protocol.Change{kinds.TokenChange(token)} })
	})
	return token
}

// LastToken returns the last fencing token that this key has issued, or 0.
func (t *Turn) LastToken() (token uint64) {
	t.mutateOrReport("LastToken", func() { token = t.lastToken() })
	return token
}

func (t *Turn) lastToken() uint64 {
	stored, _ := kinds.LastToken(t.i.st.base) // instance.load has checked it
	return max(t.token, stored)
}

// keepToken lets the last fencing token outlive a write that deletes the state.
func (h *Host) keepToken(e *protocol.Execute, x *protocol.Executed) {
	if !due.Deletes(x.Changes) {
		return
	}
	// The handler that deletes the key may have issued a later token.
	if !slices.ContainsFunc(x.Changes, func(ch protocol.Change) bool { return ch.Name == protocol.KeptTokenPage }) {
		token, _ := kinds.LastToken(e.State) // a delete is the repair for one that cannot be decoded
		x.Changes = append(x.Changes, kinds.KeepToken(e, token, h.Now())...)
	}
}

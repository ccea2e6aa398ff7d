package coordinator

import (
	"context"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/coordinator/msgpack"
)

// drainWitness is a member with this ID that says of every process that it has drained.
type drainWitness string

func (drainWitness) Request(context.Context, string, uint8, []byte) ([]byte, error) {
	return msgpack.Marshal(VerdictAnswer{Verdict: membership.Removed, HasDrained: true}), nil
}

func (w drainWitness) RequestAt(ctx context.Context, addr, member string, kind uint8, b []byte) ([]byte, error) {
	if member != string(w) {
		return nil, errCut
	}
	return w.Request(ctx, addr, kind, b)
}

func TestOnlyKnownMemberConfirmsDrain(t *testing.T) {
	removed := VerdictAnswer{Verdict: membership.Removed}
	drained := VerdictAnswer{Verdict: membership.Removed, HasDrained: true}
	for _, x := range []struct {
		members map[string]string
		join    []string
		want    VerdictAnswer
	}{
		{map[string]string{"addr": "a"}, nil, drained},
		{map[string]string{"addr": "a"}, []string{"addr"}, drained},
		{map[string]string{"addr": "b"}, nil, VerdictAnswer{}},
		{map[string]string{"addr": "b"}, []string{"addr"}, removed},
		{nil, []string{"addr"}, removed},
	} {
		if got := AskVerdict(t.Context(), drainWitness("a"), x.members, x.join, VerdictRequest{}); got != x.want {
			t.Errorf("members %v, join %v: got %+v, want %+v", x.members, x.join, got, x.want)
		}
	}
}

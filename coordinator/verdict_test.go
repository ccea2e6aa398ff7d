package coordinator

import (
	"context"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/peer"
)

// drainWitness is a member with this ID that says of every process that it has drained.
type drainWitness string

func (w drainWitness) At(_, member string) peer.Destination {
	return func(context.Context, uint8, []byte) ([]byte, error) {
		if member != "" && member != string(w) {
			return nil, errCut
		}
		return msgpack.Marshal(VerdictAnswer{Verdict: membership.Removed, HasDrained: true}), nil
	}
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

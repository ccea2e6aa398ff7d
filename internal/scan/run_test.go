package scan

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/rpc"
)

// scriptedRuns answers for the members a, b, c and d. Each has a string with a digit for each of its records, which
// are all in one part. It ends its answer at a '|', is refilling with an 'r', and fails with an 'x'.
type scriptedRuns []string

func (m scriptedRuns) Mux() *peer.Mux { return new(peer.Mux) }

func (m scriptedRuns) To(id string) peer.Destination {
	script, mux := m[id[0]-'a'], m.Mux()
	requestRun.Handle(mux, func(_ context.Context, q runQuery) (runAnswer, error) {
		answer := runAnswer{Last: q.Last, Digests: make([]protocol.Sum, 1)}
		answer.Holds = !strings.Contains(script, "r")
		answer.Gained = true
		var at protocol.Position
		for i, c := range strings.TrimSuffix(script, "r") {
			switch c {
			case 'x':
				return answer, errors.New("it is silent")
			case '|':
				answer.Last = at
				return answer, nil
			}
			at = protocol.Position{At: q.From.At, Key: scriptedKey.Record(fmt.Sprintf("%022d", i))}
			if q.Last.Compare(at) < 0 {
				break
			}
			answer.Digests[0][0] ^= uint64(c-'0') << (4 * i)
		}
		return answer, nil
	})
	return mux.Answer
}

// A digest stands for committed records only if majorities of complete replicas have it, for the same keys.
func TestDigestOfPartNeedsMajority(t *testing.T) {
	for _, x := range []struct{ name, next, scripts, want string }{
		{"all agree", "abc", "12 12 12 x", "21"},
		{"one is stale", "abc", "1 12 12 x", "21"},
		{"one is silent", "abc", "x 12 12 x", "21"},
		{"all differ", "abc", "1 12 13 12", "none"},
		{"only one has records", "abc", "12 0 0 12", "0"},
		{"a refilling member agrees", "abc", "12r 12 13 x", "none"},
		{"too few answer", "abc", "x x 12 12", "retry"},
		{"one ends early", "abc", "12|3 123 124 x", "21 and more"},
		{"all end elsewhere", "abc", "1|23 12|3 123| x", "1 and more"},
		{"both sets agree", "bcd", "12 12 13 12", "21"},
		{"only the old set agrees", "bcd", "12 12 13 13", "none"},
	} {
		r := New(Config{Peers: scriptedRuns(strings.Fields(x.scripts))})
		s := snapshotRead{scanner: r, attempt: attemptOn(t, "abc", x.next), query: snapshot.Query{Kept: []snapshot.Span{{}}}}
		s.after = protocol.Position{At: uint64(scriptedKey.Token()), Key: protocol.Key{Type: scriptedKey.Record("").Type}}
		page, err := s.readRun(t.Context())
		got := "none"
		if err != nil {
			got = "retry"
		} else if len(page.Digests) > 0 {
			got = fmt.Sprintf("%x", page.Digests[0].Digest[0])
		}
		if page.More {
			got += " and more"
		}
		if got != x.want {
			t.Errorf("%s: got %s, want %s", x.name, got, x.want)
		}
	}
}

func TestBadQueryOfRunIsRejected(t *testing.T) {
	for name, q := range map[string]snapshot.Query{
		"no type of records": {IsRun: true},
		"too many parts":     {Kept: make([]snapshot.Span, snapshot.MaxKeptParts+1)},
	} {
		if _, err := new(Scanner).ReadChanges(t.Context(), q); !errors.Is(err, rpc.ErrRejected) {
			t.Errorf("%s: got %v, want %v", name, err, rpc.ErrRejected)
		}
	}
}

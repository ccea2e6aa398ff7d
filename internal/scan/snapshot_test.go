package scan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
	"chainmail/rpc"
)

// scriptedMembers answers for the members a, b, c and so on, which have at most one key. Each string
// has a character for each member.
type scriptedMembers struct {
	summed, read string // its state when it sends its sums and its copies; '-': it has no copy
	standing     string // 'r': it is refilling; 'g': it has not filled the ranges that it gains
}

var scriptedKey = protocol.Key{Type: "kv", Name: "k"}

func (m scriptedMembers) Mux() *peer.Mux { return new(peer.Mux) }

func (m scriptedMembers) To(id string) peer.Destination {
	i := id[0] - 'a'
	head := answerHead{FillState: protocol.FillState{Holds: m.standing[i] != 'r', Gained: m.standing[i] != 'g'}}
	mux := m.Mux()
	requestSums.Handle(mux, func(context.Context, sumsQuery) (sumsAnswer, error) {
		answer := sumsAnswer{answerHead: head, Last: math.MaxUint64}
		if state := m.summed[i]; state != '-' {
			answer.Sums = []groupSum{{Bucket: snapshot.BucketOf(scriptedKey.Token()), Sum: protocol.Sum{uint64(state)}}}
		}
		return answer, nil
	})
	requestRanges.Handle(mux, func(_ context.Context, q rangesQuery) (rangesAnswer, error) {
		answer := rangesAnswer{answerHead: head, Done: len(q.Ranges)}
		if state := m.read[i]; state != '-' {
			stamp := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Member: "a"}, Seq: uint64(state)}
			answer.Copies = []rangeCopy{{Type: scriptedKey.Type, Name: scriptedKey.Name, Hash: protocol.Sum{stamp.Seq},
				Stamp: stamp.String(), Pages: packPages([]protocol.Page{{Name: "v", Data: []byte{state}}}, true)}}
		}
		return answer, nil
	})
	return mux.Answer
}

// attemptOn returns an attempt in the switch stage between two rings, or on a stable one.
func attemptOn(t *testing.T, base, next string) *listAttempt {
	p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: map[string]int{"": 3}}
	for _, id := range strings.Split("abcd", "") {
		p.Members = append(p.Members, membership.Member{ID: id})
		if strings.Contains(base, id) {
			p.Base = append(p.Base, ring.Member{ID: id, Weight: 1})
		}
		if strings.Contains(next, id) {
			p.Next = append(p.Next, ring.Member{ID: id, Weight: 1})
		}
	}
	p.Target = p.Next
	if base != next {
		p.Stage = membership.StageSwitch
	}
	baseLayout, nextLayout, err := p.Layouts()
	if err != nil {
		t.Fatal(err)
	}
	return &listAttempt{placement: p, base: baseLayout, next: nextLayout, types: []string{"kv"}, wait: time.Minute,
		answers: map[string]*copyList{}, why: map[string]string{}}
}

func TestSnapshotTakesOnlyCommittedCopies(t *testing.T) {
	for _, x := range []struct{ name, next, summed, read, standing, want string }{
		{"all agree", "abc", "111", "111", "...", "1"},
		{"the first is stale", "abc", "122", "122", "...", "2"},
		{"the first lacks the key", "abc", "-22", "-22", "...", "2"},
		{"only the first has the key", "abc", "1--", "1--", "...", "none"},
		{"all differ", "abc", "123", "123", "...", "owner"},
		{"a write reaches only the source", "abc", "111", "211", "...", "1"},
		{"the source drops its copy", "abc", "111", "-11", "...", "1"},
		{"a refilling member agrees", "abc", "112", "112", "r..", "owner"},
		{"a refilling member is empty", "abc", "--2", "--2", "r..", "owner"},
		{"too few are complete", "abc", "---", "---", "rr.", "retry"},
		{"both sets agree", "bcd", "1121", "1121", "....", "1"},
		{"only the old set agrees", "bcd", "1122", "1122", "....", "owner"},
		{"the new replica is not filled", "bcd", "1121", "1121", "...g", "owner"},
	} {
		r := New(Config{Peers: scriptedMembers{summed: x.summed, read: x.read, standing: x.standing}})
		s := snapshotRead{scanner: r, attempt: attemptOn(t, "abc", x.next), last: endOf(math.MaxUint64)}
		got := "none"
		err := cmp.Or(s.compareSums(t.Context()), s.readConfirmed(t.Context()), s.readDisputed(t.Context()))
		if err != nil {
			got = "retry"
		} else if len(s.keys) > 0 {
			got = cmp.Or(string(s.keys[0].agreed.pages["v"]), "owner")
		}
		if got != x.want || len(s.keys) > 1 {
			t.Errorf("%s: got %s of %d keys, want %s", x.name, got, len(s.keys), x.want)
		}
	}
}

// A bucket that spans several ranges needs a majority in each of them.
func TestSumNeedsMajorityOfEachRange(t *testing.T) {
	c := attemptOn(t, "abcd", "abcd")
	all := protocol.TokenRange{Last: math.MaxUint64}
	for i, id := range c.replicaSetsAt("kv", all.Last)[0] {
		c.answers[id] = &copyList{answerHead: answerHead{FillState: protocol.FillState{Holds: true}}}
		if got, want := c.confirms("kv", all, c.rangeEnds(), nil, protocol.Sum{}), i == 2; got != want {
			t.Errorf("with %d of 4 members: got %t, want %t", i+1, got, want)
		}
	}
}

// A planner that remembers its last confirmation decides each bucket like a new one.
func TestPlanDoesNotDependOnEarlierBuckets(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for _, next := range []string{"abcd", "bcd"} {
		c := attemptOn(t, "abcd", next)
		c.types = []string{"kv", "single"}
		c.placement.Replicas["single"] = 1
		for _, id := range strings.Split("abcd", "") {
			c.answers[id] = &copyList{answerHead: answerHead{FillState: protocol.FillState{Holds: true, Gained: true}}}
		}
		p := planner{attempt: c, ends: c.rangeEnds(), sources: []bucketSum{}}
		for _, end := range p.ends {
			for b := snapshot.BucketOf(end) - 24; b < snapshot.BucketOf(end)+24; b++ {
				group := r.IntN(8) / 7
				p.held = []bucketSum{{member: "a", group: group, sum: protocol.Sum{1}},
					{member: "bbbbbbcd"[r.IntN(8):][:1], group: group, sum: protocol.Sum{1, r.Uint64N(8) / 7}}}
				fresh := planner{attempt: c, ends: p.ends, held: p.held, sources: []bucketSum{}}
				if got, want := p.plan(b), fresh.plan(b); !reflect.DeepEqual(got, want) {
					t.Fatalf("bucket %d with %v: got %+v, want %+v", b, p.held, got, want)
				}
			}
		}
	}
}

func TestSnapshotOfTooManyTypesIsRejected(t *testing.T) {
	var q snapshot.Query
	for i := range maxSavedTypes + 1 {
		q.Types = append(q.Types, fmt.Sprint(i))
	}
	if _, err := new(Scanner).ReadChanges(t.Context(), q); !errors.Is(err, rpc.ErrRejected) {
		t.Errorf("got %v, want %v", err, rpc.ErrRejected)
	}
}

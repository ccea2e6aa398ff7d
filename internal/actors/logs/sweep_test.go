package logs

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/upgrade"
)

// redactAll makes each redaction in a write of its own, and then delivers all messages. It returns their number.
func (k *key) redactAll(t *testing.T, cluster int, all []Redaction) (delivered int) {
	var queue []messages.Message
	commit := func(f func(*write) error) {
		e := &protocol.Execute{Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}}, State: k.pages,
			Cluster: cluster, MaxStateBytes: protocol.DefaultState}
		w := newWrite(e, nil)
		if err := f(w); err != nil {
			t.Fatal(err)
		}
		changes, sent := Maintain(e, w.changes, func() due.Wall { return 0 })
		k.pages = applied(k.pages, changes)
		queue = append(append(queue, w.messages...), sent...)
	}
	for _, r := range all {
		commit(func(w *write) error {
			f := Open(w, "L")
			return errors.Join(f.Redact(r), f.Save())
		})
		if got := Open(&write{base: k.pages}, "L").head.Waiting; got > 0 && cluster < upgrade.SharedSweeps {
			t.Fatalf("got %d waiting redactions, which an older member would never start", got)
		}
	}
	for ; delivered < len(queue); delivered++ {
		m := queue[delivered]
		pages := k.segments[m.To.Name]
		x, err := RunSegment(&protocol.Execute{Request: protocol.Request{Key: m.To, Method: m.Method, Body: m.Body}, State: pages}, &m, k)
		if err != nil {
			t.Fatal(err)
		}
		k.segments[m.To.Name] = applied(pages, x.Changes)
		commit(func(w *write) error {
			return w.handleReply(&messages.Message{Origin: m.To, Method: m.Method, Body: x.Body})
		})
	}
	return delivered
}

func TestPendingRedactionsShareASweep(t *testing.T) {
	const segments = 12
	var byKey []Redaction
	for n := range 10 {
		byKey = append(byKey, Redaction{To: segments, IsByKey: true, Key: strings.Repeat("a", 10-n)}) // only the last matches
	}
	entry := func(offset uint64) Redaction { return Redaction{From: offset, To: offset + 1} }
	for name, x := range map[string]struct {
		cluster         int
		all             []Redaction
		messages, texts int
	}{
		"one key":        {upgrade.SharedSweeps, byKey[9:], segments, 0},
		"ten keys":       {upgrade.SharedSweeps, byKey, 2 * segments, 0},
		"single entries": {upgrade.SharedSweeps, []Redaction{entry(5), entry(0), entry(segments - 1)}, 3, segments - 3},
		"older members":  {upgrade.SharedSweeps - 1, byKey[7:], 3 * segments, 0},
	} {
		k := key{segments: map[string]protocol.Pages{}}
		for range segments {
			k.append(t, fmt.Sprintf("secret%*s", SegmentBytes, ""))
		}
		delivered, texts := k.redactAll(t, x.cluster, x.all), 0
		for _, pages := range k.segments {
			for p := range pages.Each() {
				texts += bytes.Count(p.Data, []byte("secret"))
			}
		}
		pending := Open(&write{base: k.pages}, "L").head.Pending
		if delivered != x.messages || texts != x.texts || len(pending) > 0 {
			t.Errorf("%s: got %d messages, %d texts and %d pending redactions, want %d, %d and none",
				name, delivered, texts, len(pending), x.messages, x.texts)
		}
	}
}

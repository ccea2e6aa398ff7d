package logs

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/formats"
)

const testGeneration = 0x0e8d4a51000b930e

// key is a key with the log L and its segments, without a cluster.
type key struct {
	pages    protocol.Pages
	segments map[string]protocol.Pages
}

func applied(pages protocol.Pages, changes []protocol.Change) protocol.Pages {
	return protocol.PagesFrom(kinds.PagesAfter(pages.Each(), changes))
}

// append appends entries with the given values in one write, and delivers the store that follows, if any.
func (k *key) append(t *testing.T, values ...string) {
	e := &protocol.Execute{Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}}, State: k.pages,
		MaxStateBytes: protocol.DefaultState}
	w := newWrite(e, nil)
	f := Open(w, "L")
	if f.Generation == 0 {
		f.setGeneration(testGeneration)
	}
	for _, v := range values {
		if err := f.AppendEntry(e, "a", []byte(v), 1e18); err != nil {
			t.Fatal(err)
		}
	}
	w.seal(f)
	for _, m := range w.messages {
		m.Origin = e.Key
		pages := k.segments[m.To.Name]
		k.segments[m.To.Name] = applied(pages, openSegment(pages).store(&m))
		f.Stored(m.Tag)
	}
	if err := f.Save(); err != nil {
		t.Fatal(err)
	}
	k.pages = applied(k.pages, w.changes)
}

// A declared loss sets the key back, but not its segments. They must not keep other entries for the same offsets.
func TestStoreReplacesUnlistedEntries(t *testing.T) {
	lost, kept := strings.Repeat("l", flushBytes), strings.Repeat("k", flushBytes)
	for listed := range 2 {
		k := key{segments: map[string]protocol.Pages{}}
		for range listed {
			k.append(t, kept)
		}
		earlier := k.pages
		for range 3 {
			k.append(t, lost)
		}
		k.pages = earlier
		k.append(t, kept, kept)
		for _, pages := range k.segments {
			r := segmentReader{segment: openSegment(pages)}
			got := collect(r.at, 0, false, SegmentBytes)
			if len(got) != listed+2 || slices.ContainsFunc(got, func(b Batch) bool { return bytes.Contains(b.Records, []byte(lost)) }) {
				t.Errorf("with %d listed entries: got %d in the segment, want %d, and no lost one", listed, len(got), listed+2)
			}
		}
	}
}

// The cursor of one log must not fit another, even if both have begun at the same time and with the same stamp.
func TestLogsHaveDifferentGenerations(t *testing.T) {
	generations := map[uint64]bool{}
	all := [][3]string{{"t", "k", "L"}, {"u", "k", "L"}, {"t", "l", "L"}, {"t", "k", "M"}}
	for _, names := range all {
		e := &protocol.Execute{Request: protocol.Request{Key: protocol.Key{Type: names[0], Name: names[1]}}}
		f := Open(newWrite(e, nil), names[2])
		f.BeginGeneration(e, 1e18)
		generations[f.Generation] = true
	}
	if len(generations) != len(all) {
		t.Errorf("got %d generations for the logs %v, want one for each", len(generations), all)
	}
}

func TestTailAboveALoweredLimitIsNoBacklog(t *testing.T) {
	k := key{segments: map[string]protocol.Pages{}}
	k.append(t, strings.Repeat("x", flushBytes/2))
	e := &protocol.Execute{State: k.pages, MaxStateBytes: flushBytes}
	if err := Open(newWrite(e, nil), "L").CheckBacklog(e); err != nil {
		t.Errorf("got %v, want that an append is accepted, because nothing else would seal the tail", err)
	}
}

// AskKey implements Asker.
func (k *key) AskKey(q protocol.Request) ([]byte, error) {
	x, err := RunKey(&protocol.Execute{Request: q, State: k.pages})
	return x.Body, err
}

// A key that equals its snapshot is not restored, so its sweep does not begin again. That may have passed the segment.
func TestRestoredSegmentGetsPendingRedactions(t *testing.T) {
	k := key{segments: map[string]protocol.Pages{}}
	k.append(t, strings.Repeat("secret", flushBytes))
	w, r := newWrite(&protocol.Execute{State: k.pages}, nil), Redaction{To: 1}
	f := Open(w, "L")
	if err := errors.Join(f.Redact(r), f.Save()); err != nil {
		t.Fatal(err)
	}
	k.pages = applied(k.pages, w.changes)

	name := SegmentKey(protocol.Key{Type: "t", Name: "k"}, "L", 0)
	saved := k.segments[name.Name]
	redacted, _ := openSegment(saved).redact(r)
	body := kinds.AppendRestore(nil, kinds.PagesAfter(saved.Each(), nil), kinds.RestoreOptions{Overwrite: true})
	result, _, err := openSegment(applied(saved, redacted)).restore(&protocol.Execute{Request: protocol.Request{Key: name, Body: body}}, &k)
	if result != kinds.Same || err != nil {
		t.Errorf("got the result %d and %v, want that the segment stays as it is", result, err)
	}
}

func TestUndecodableSegmentOfTopicIsNotTakenForDeleted(t *testing.T) {
	pages := protocol.PagesFrom(map[string][]byte{batchesPage: encode([]byte{0x9f})})
	_, err := RunSegment(&protocol.Execute{Request: protocol.Request{Method: TopicReadMethod, Body: encode(redirect{})}, State: pages}, nil, nil)
	if own, ok := errors.AsType[*protocol.AppError](err); !ok || own.Code == protocol.AppCompacted || own.Code == protocol.AppBadBody {
		t.Errorf("got %v, want an error that no reader skips", err)
	}
}

func TestPagesKeepTheirFormat(t *testing.T) {
	k := key{segments: map[string]protocol.Pages{}}
	k.append(t, strings.Repeat("x", flushBytes))
	k.append(t, "tail")
	got := ""
	k.segments["k"] = k.pages
	for _, name := range slices.Sorted(maps.Keys(k.segments)) {
		for p := range k.segments[name].Each() {
			got += fmt.Sprintf("%s %q %.160x\n", name, p.Name, p.Data)
		}
	}
	if want, _ := os.ReadFile("testdata/pages-3.txt"); got != string(want) {
		t.Errorf("stored logs have the pages in testdata/pages-3.txt, but got:\n%s", got)
	}
}

func TestStoredAndSentFieldsAreListed(t *testing.T) {
	formats.Check(t, map[string]reflect.Type{
		"head":    reflect.TypeFor[fieldHead](),
		"sweep":   reflect.TypeFor[sweep](),
		"listing": reflect.TypeFor[listing](),
		"read":    reflect.TypeFor[Request](),
		"chunk":   reflect.TypeFor[Chunk](),

		"import":   reflect.TypeFor[importRequest](),
		"imported": reflect.TypeFor[importAnswer](),
	})
}

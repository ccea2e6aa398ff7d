package wire

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

var update = flag.Bool("update", false, "write golden files that are missing")

// samples has one message of each kind, with every field set.
func samples() []protocol.Message {
	k := protocol.Key{Type: "kv", Name: "K000000001"}
	e := protocol.Epoch{Version: 7, Number: 1<<40 + 3, Member: "m1"}
	st := protocol.Stamp{Epoch: e, Seq: 5}
	old := protocol.Stamp{Epoch: protocol.Epoch{Version: 6, Number: 2, Member: "m2"}, Seq: 9}
	pages := []protocol.Page{{Name: "a", Stamp: st, Sum: protocol.PageSum("a", []byte("xy")), Data: []byte("xy")},
		{Name: "b", Stamp: old, Sum: 1}}
	entries := []protocol.SentCopy{
		{Key: k, Meta: protocol.CopyMeta{Promised: e, Stamp: st}, Has: true, Pages: pages},
		{Key: protocol.Key{Type: "kv", Name: "z"}, Meta: protocol.CopyMeta{Promised: e}},
	}
	// What pages of two copies in a row have in common is named once.
	page := func(name, data string) protocol.Page {
		return protocol.Page{Name: name, Stamp: st, Sum: protocol.PageSum(name, []byte(data)), Data: []byte(data)}
	}
	for _, ps := range [][]protocol.Page{
		{page("a", "xyz"), page("@req/1", "\x00\x00\x00\x07p")},
		{page("ab", "xyz12"), page("@req/2", "\x00\x00\x00\x07q"), page("c", "more")},
		{page("ab", "xyz12"), {Name: "@req/2", Stamp: old}},
		{page("ab", strings.Repeat("x", maxCompareBytes+1)), page("@req/3", "r")},
		{page("ab", strings.Repeat("x", maxCompareBytes+1))},
		{page(strings.Repeat("n", maxCompareBytes+1), "x")},
		{page(strings.Repeat("n", maxCompareBytes+1), "x")},
	} {
		entries = append(entries, protocol.SentCopy{Key: k, Meta: protocol.CopyMeta{Promised: e, Stamp: st}, Has: true, Pages: ps})
	}
	pull := protocol.PullID{Session: 6, Mode: protocol.PullSwitch, Seq: 2}
	bodies := []protocol.Body{
		&protocol.Ask{ID: 3, Again: 2, Request: protocol.Request{Key: k, Method: "put", Body: []byte("v"), RequestID: "r", IsRepeat: true,
			Path: []protocol.Key{{Type: "t", Name: "first"}, k}, ReadLocal: true, IsExternal: true, IsFromActor: true, Metadata: "m",
			IdempotencyKey: "once", MessageType: 7, IsRepeatOnly: true},
			Pass: true, Deadline: 2_000_000},
		&protocol.Answer{ID: 3, Result: protocol.Result{Code: protocol.CodeApp, AppCode: 4, Text: "no",
			Body: []byte("b"), Stamp: st, Owner: "m2", Version: 7, HasSideEffects: true}},
		&protocol.Prepare{Op: 1, Key: k, Epoch: e, Have: old, IsRepeat: true, BucketSum: protocol.Sum{3, 4}, Pages: pages},
		&protocol.Promise{Op: 1, Key: k, Code: protocol.CodeOK, Promised: e, Stamp: st, Pages: pages},
		&protocol.Accept{Op: 1, Key: k, Stamp: st, Prev: old, Full: true, Pages: pages, Removed: []string{"c"}},
		&protocol.Accepted{Op: 1, Key: k, Code: protocol.CodeNeedFull, Promised: e, Debt: 9},
		&protocol.Confirm{Op: 1, Key: k, Epoch: e},
		&protocol.Cancel{ID: 1, Key: k},
		&protocol.Probe{Op: 1, Key: k, Stamp: protocol.Stamp{Epoch: e, Seq: 2}, BucketSum: protocol.Sum{3, 4}},
		&protocol.Confirmed{Op: 1, Key: k, Code: protocol.CodeHandedOver, Promised: e},
		&protocol.CopyRanges{PullID: protocol.PullID{Session: 6, Mode: protocol.PullCopy, Seq: 2},
			Ranges: []protocol.TokenRange{{First: 1, Last: 1 << 63}}, Replicas: 3, NextReplicas: 4, MaxBytes: 9, FirstKey: k},
		&protocol.RangesCopied{PullID: pull, Code: protocol.CodeStale, Next: 1 << 63, NextKey: k, Entries: entries},
		&protocol.DiffRanges{PullID: pull, From: protocol.Position{At: 5, Key: k},
			Digests: []protocol.Digest{{Last: 1 << 63, EndKey: k, IsDivisible: true}, {FirstKey: k, Sum: protocol.Sum{1, 1 << 62}}}},
		&protocol.RangesDiffed{PullID: pull, Code: protocol.CodeReceiving, Empty: true,
			Next: protocol.Position{At: 6, Key: k}, Done: true, Entries: entries[1:2], Unlisted: []int{0, 300}},
		&protocol.PullKey{PullID: protocol.PullID{Session: 6, Mode: protocol.PullRefill, Seq: 2}, Key: k},
		&protocol.KeyPulled{PullID: pull, Code: protocol.CodeMoved, Key: k, Entries: entries[:1]},
		&protocol.LossCheck{Seq: 5},
		&protocol.LossChecked{Before: 4},
		&protocol.Fetch{Session: 6, Seq: 2, Keys: []protocol.Key{k}},
		&protocol.Fetched{Session: 6, Seq: 2, Entries: entries, Rest: []protocol.Key{k}, Debt: 70_000},
		&protocol.Offer{Seq: 4, Entries: entries, Sizes: []int{1, 70_000, 0}},
		&protocol.Offered{
			Seq: 4, Delay: 300, Debt: 500, Answers: []protocol.OfferAnswer{{Key: k, Offer: st, Code: protocol.CodeOK, Stamp: old}},
		},
		&protocol.Release{Op: 1, Key: k, Revision: 7},
		&protocol.Released{Op: 1, Key: k},
		&protocol.Purge{Copies: entries[1:2]},
		&protocol.TombstoneCheck{Seq: 4, Copies: entries[1:2]},
		&protocol.TombstoneChecked{Seq: 4, Kept: entries[1:2]},
		&protocol.Compare{Seq: 4, Replicas: 2, NextReplicas: 3,
			Digests: []protocol.Digest{{TokenRange: protocol.TokenRange{First: 5, Last: 6}, Sum: protocol.Sum{7, 8}}}},
		&protocol.Compared{Seq: 4, Differs: []bool{true, false}},
	}
	var out []protocol.Message
	for _, b := range bodies {
		out = append(out, protocol.Message{From: "m1", To: "m2", FromInc: 77, Version: 7, Shard: 3, Body: b})
	}
	return out
}

// encode returns a frame with one message.
func encode(m *protocol.Message, now protocol.Time) []byte {
	return Append(nil, []protocol.Message{*m}, now)
}

// decode reads a frame with one message.
func decode(b []byte, now protocol.Time) (protocol.Message, error) {
	ms, err := Parse(nil, b, now)
	if err != nil {
		return protocol.Message{}, err
	}
	if len(ms) != 1 {
		return protocol.Message{}, fmt.Errorf("%d messages", len(ms))
	}
	return ms[0], nil
}

func TestEveryKindIsSampled(t *testing.T) {
	have := map[protocol.Kind]bool{}
	for _, m := range samples() {
		have[m.Body.Kind()] = true
	}
	for k, newBody := range bodies {
		if newBody != nil && !have[protocol.Kind(k)] {
			t.Errorf("no sample of kind %d", k)
		}
	}
}

func TestRoundTrip(t *testing.T) {
	for _, m := range samples() {
		m.Sent, m.Cluster = 1_000_000, uint8(upgrade.Supported().Newest)
		m.Wall = 1_800_000_000
		b := encode(&m, 1_000_000)
		got, err := decode(b, 1_000_000)
		if err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%T: got %+v, %v", m.Body, got.Body, err)
		}
		if again := encode(&got, 1_000_000); !bytes.Equal(again, b) {
			t.Errorf("%T: encoded twice differs", m.Body)
		}
	}
}

// TestGolden compares the messages of each cluster version with testdata/messages-N.golden. Members
// with older programs read and send these bytes. -update writes only files that are missing.
func TestGolden(t *testing.T) {
	for v := 1; v <= upgrade.Supported().Newest; v++ {
		path := fmt.Sprintf("testdata/messages-%d.golden", v)
		have := map[string]string{}
		var lines []string
		for _, m := range samples() {
			m.Cluster = uint8(v)
			name := fmt.Sprintf("%T", m.Body)
			have[name] = hex.EncodeToString(encode(&m, 0))
			lines = append(lines, name+" "+have[name])
		}
		text := strings.Join(lines, "\n") + "\n"
		b, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) && *update {
			b, err = []byte(text), os.WriteFile(path, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(b)) {
			name, want, _ := strings.Cut(strings.TrimSpace(line), " ")
			if have[name] != want {
				t.Errorf("%s has changed in cluster version %d, but members with older programs know only the old form. "+
					"Add a field only if c.cluster is a new version, see CONTRIBUTING.md. Got:\n%s", name, v, have[name])
			}
			delete(have, name)
		}
		for name := range have {
			if v == upgrade.Supported().Newest {
				t.Errorf("members with older programs do not know %s: send it only in a new cluster version, see CONTRIBUTING.md", name)
			}
		}
	}
}

func TestTruncationAndTrailing(t *testing.T) {
	for _, m := range samples() {
		b := encode(&m, 0)
		for n := range b {
			if _, err := decode(b[:n], 0); !errors.Is(err, ErrShort) && !errors.Is(err, ErrCorrupt) {
				t.Fatalf("%T cut to %d of %d bytes: %v", m.Body, n, len(b), err)
			}
		}
		if _, err := decode(append(b, 0), 0); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%T with a byte behind it: %v", m.Body, err)
		}
	}
	unknown := encode(&samples()[0], 0)
	unknown[common(unknown, encode(&samples()[1], 0))] = 200 // the first difference is the kind
	if _, err := decode(unknown, 0); !errors.Is(err, ErrUnknownKind) {
		t.Errorf("unknown kind: %v", err)
	}
}

// several returns messages that may share a frame, each kind more than once.
func several() (out []protocol.Message) {
	for range 10 {
		for _, m := range samples() {
			if Together(m.Body.Kind()) {
				m.Cluster = uint8(upgrade.Supported().Newest)
				out = append(out, m)
			}
		}
	}
	return out
}

func TestMessagesShareAFrame(t *testing.T) {
	ms := several()
	b := Append(nil, ms, 1_000_000)
	got, err := Parse(nil, b, 1_000_000)
	if err != nil || !slices.EqualFunc(got, ms, func(a, b protocol.Message) bool { return reflect.DeepEqual(a, b) }) {
		t.Fatalf("got %+v, %v", got, err)
	}
	alone := 0
	for _, m := range ms {
		alone += len(encode(&m, 1_000_000))
	}
	if saved := alone - len(b); saved < 30*(len(ms)-1) {
		t.Errorf("%d messages take %d bytes alone and %d together", len(ms), alone, len(b))
	}
	for n := range b {
		before := []protocol.Message{{From: "before"}}
		if got, err := Parse(before, b[:n], 0); !errors.Is(err, ErrShort) && !errors.Is(err, ErrCorrupt) ||
			len(got) != 1 || got[0].From != "before" {
			t.Fatalf("cut to %d of %d bytes: %d messages, %v", n, len(b), len(got), err)
		}
	}
}

// TestOthersTravelAlone checks that a kind for which Together is false is refused in a frame with
// others. Older members could not read what follows a kind that they do not know.
func TestOthersTravelAlone(t *testing.T) {
	for _, m := range samples() {
		_, err := Parse(nil, Append(nil, []protocol.Message{m, m}, 0), 0)
		if Together(m.Body.Kind()) != (err == nil) || err != nil && !errors.Is(err, ErrCorrupt) {
			t.Errorf("two of %T: %v", m.Body, err)
		}
	}
	m := samples()[0]
	b := Append(nil, []protocol.Message{m, m}, 0)
	b[common(encode(&m, 0), encode(&samples()[1], 0))] = 200 // the first difference is the kind
	if _, err := Parse(nil, b, 0); !errors.Is(err, ErrCorrupt) {
		t.Errorf("an unknown kind with others: %v", err)
	}
}

// TestPagesDoNotKeepTheirFrame keeps one small page of each of many large frames, as a copy does
// with a page that is seldom written. The rest of the frames must be freed.
func TestPagesDoNotKeepTheirFrame(t *testing.T) {
	const frames, each = 500, 64
	accept := func(name string, size int) protocol.Message {
		p := protocol.Page{Name: "value", Data: make([]byte, size)}
		return protocol.Message{From: "a", To: "b",
			Body: &protocol.Accept{Key: protocol.Key{Type: "t", Name: name}, Pages: []protocol.Page{p}}}
	}
	ms := []protocol.Message{accept("kept", 10)}
	for i := range each {
		ms = append(ms, accept(fmt.Sprint("key", i), 1<<10))
	}
	src := Append(nil, ms, 0)
	type kept struct {
		key protocol.Key
		ps  []protocol.Page
	}
	var keep []kept
	used := func() int {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before := used()
	for range frames {
		got, err := Parse(nil, src, 0)
		if err != nil {
			t.Fatal(err)
		}
		a := got[0].Body.(*protocol.Accept)
		keep = append(keep, kept{a.Key, a.Pages})
	}
	if each := (used() - before) / frames; each > 1<<10 {
		t.Errorf("a page of 10 bytes keeps %d bytes of a frame of %d", each, len(src))
	}
	runtime.KeepAlive(keep)
}

// TestManyWords has more words than one byte can number, and than the encoder has guesses for. Each
// word must keep its meaning, and be written only once.
func TestManyWords(t *testing.T) {
	const words = 200
	var keys []protocol.Key
	for range 3 {
		for i := range words {
			k := protocol.Key{Type: "type" + strconv.Itoa(i), Name: "k"}
			keys = append(keys, k, k)
		}
	}
	m := protocol.Message{From: "m1", To: "m2", Body: &protocol.Fetch{Keys: keys}}
	b := encode(&m, 0)
	if got, err := decode(b, 0); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("got %+v, %v", got.Body, err)
	}
	if n := bytes.Count(b, []byte("type")); n != words {
		t.Errorf("%d words are written %d times", words, n)
	}
}

func TestDeadlineIsRelative(t *testing.T) {
	m := protocol.Message{From: "a", To: "b",
		Body: &protocol.Ask{Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "n"}}, Deadline: 5_000_000_000}}
	got, err := decode(encode(&m, 4_000_000_000), 70_000_000_000)
	if err != nil || got.Body.(*protocol.Ask).Deadline != 71_000_000_000 {
		t.Fatalf("%+v, %v", got.Body, err)
	}
}

// TestIndexEntriesAreSmall checks that the index of a transfer is small compared with the pages.
func TestIndexEntriesAreSmall(t *testing.T) {
	b := &protocol.RangesDiffed{}
	for i := range 1000 {
		e := protocol.Epoch{Version: 12, Number: 1<<40 + uint64(i), Member: "member-1"}
		b.Entries = append(b.Entries, protocol.SentCopy{Key: protocol.Key{Type: "counter", Name: fmt.Sprintf("k%09d", i)},
			Meta: protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: uint64(i)}}})
	}
	m := protocol.Message{From: "member-1", To: "member-2", Body: b}
	if n := len(encode(&m, 0)); n > 1000*26 {
		t.Errorf("1000 entries take %d bytes", n)
	}
}

// TestWhatIsAlikeIsNamedOnce checks that the pages of requests, which all keys have, take little
// space beside the state.
func TestWhatIsAlikeIsNamedOnce(t *testing.T) {
	size := func(times int) int {
		b := &protocol.Fetched{}
		for i := range times {
			data := append([]byte("\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01\x98\x12\x34"), byte(i>>16), byte(i>>8), byte(i))
			p := protocol.Page{Name: fmt.Sprintf("@req/%016d", i), Data: data}
			b.Entries = append(b.Entries, protocol.SentCopy{Key: protocol.Key{Type: "t", Name: "k"},
				Meta: protocol.CopyMeta{Stamp: protocol.Stamp{Seq: 1}}, Has: true, Pages: []protocol.Page{p}})
		}
		m := protocol.Message{From: "a", To: "b", Body: b}
		return len(encode(&m, 0))
	}
	if one := (size(1100) - size(100)) / 1000; one > 26 {
		t.Errorf("a copy with a request's page takes %d bytes", one)
	}
}

// TestPiecesAreApart checks that the parts of a copy do not overlap in memory, so that each can be
// appended to.
func TestPiecesAreApart(t *testing.T) {
	b := &protocol.Fetched{}
	for i := range 300 {
		data := bytes.Repeat([]byte{byte(i)}, i*37%(protocol.LargeData+100))
		ps := []protocol.Page{{Name: fmt.Sprint("p", i), Data: data}, {Name: "q", Data: []byte{byte(i), 1}}}
		b.Entries = append(b.Entries, protocol.SentCopy{Key: protocol.Key{Type: "t", Name: fmt.Sprint("key", i)},
			Meta: protocol.CopyMeta{Stamp: protocol.Stamp{Seq: 1}}, Has: true, Pages: ps})
	}
	src := encode(&protocol.Message{From: "a", To: "b", Body: b}, 0)
	m, err := decode(src, 0)
	if err != nil {
		t.Fatal(err)
	}
	clear(src)
	for i, e := range m.Body.(*protocol.Fetched).Entries {
		_ = append(e.Pages, protocol.Page{Name: "spoilt"})
		for _, p := range e.Pages {
			_ = append(p.Data, 0xff)
		}
		want := b.Entries[i]
		if e.Key != want.Key || len(e.Pages) != 2 ||
			e.Pages[0].Name != want.Pages[0].Name || !bytes.Equal(e.Pages[0].Data, want.Pages[0].Data) ||
			e.Pages[1].Name != "q" || !bytes.Equal(e.Pages[1].Data, want.Pages[1].Data) {
			t.Fatalf("copy %d: got %+v", i, e)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, m := range samples() {
		f.Add(encode(&m, 0))
	}
	f.Add(Append(nil, several(), 0))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decode(b, 0)
		if err != nil {
			return
		}
		if again := encode(&m, 0); len(again) > len(b) {
			t.Errorf("%x was read and is written as %x", b, again)
		}
	})
}

// ParseOne accepts exactly the frames that have one message of the expected kind.
func FuzzParseOne(f *testing.F) {
	for _, m := range samples() {
		f.Add(encode(&m, 0))
	}
	f.Add(Append(nil, several(), 0))
	f.Fuzz(func(t *testing.T, b []byte) {
		ms, _ := Parse(nil, b, 0)
		want := len(ms) == 1 && ms[0].Body.Kind() == protocol.KindAsk
		if _, _, err := ParseOne[*protocol.Ask](b); (err == nil) != want {
			t.Errorf("frame %x: got error %v, want it accepted: %t", b, err, want)
		}
	})
}

// usualCopy returns a copy of a key that was written once, with a value of 256 bytes.
func usualCopy(i int) protocol.SentCopy {
	st := protocol.Stamp{Epoch: protocol.Epoch{Version: 3, Number: protocol.EpochNumber(uint64(i), 1), Member: "m1"}, Seq: 1}
	pages := []protocol.Page{{Name: "@req/0", Stamp: st, Data: fmt.Appendf(nil, "%016d%024x", 0, uint64(i)*0x9e3779b97f4a7c15)},
		{Name: "v", Stamp: st, Data: make([]byte, 256)}}
	return protocol.SentCopy{Key: protocol.Key{Type: "kv", Name: fmt.Sprintf("key%09d", i)},
		Meta: protocol.CopyMeta{Promised: st.Epoch, Stamp: st}, Has: true, Pages: pages}
}

// BenchmarkFrame encodes and decodes the frames of 128 writes, and of 128 copies in a handoff.
func BenchmarkFrame(b *testing.B) {
	frames, pulled := map[string][]protocol.Message{}, &protocol.RangesCopied{PullID: protocol.PullID{Mode: protocol.PullCopy}}
	for i := range 128 {
		e := usualCopy(i)
		st := e.Meta.Stamp
		for name, body := range map[string]protocol.Body{
			"ask": &protocol.Ask{Request: protocol.Request{Key: e.Key, Method: "put", Body: e.Pages[1].Data,
				RequestID: "0123456789abcdef"}},
			"accept":   &protocol.Accept{Key: e.Key, Stamp: st, Prev: st, Pages: e.Pages},
			"accepted": &protocol.Accepted{},
		} {
			frames[name] = append(frames[name], protocol.Message{From: "m1", To: "m2", Body: body})
		}
		pulled.Entries = append(pulled.Entries, e)
	}
	frames["pulled"] = []protocol.Message{{From: "m1", To: "m2", Body: pulled}}
	for _, name := range slices.Sorted(maps.Keys(frames)) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			var buf []byte
			var got []protocol.Message
			for b.Loop() {
				buf = Append(buf[:0], frames[name], 0)
				var err error
				if got, err = Parse(got[:0], buf, 0); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// TestCountsTakeNoMemory replaces each byte of each message by a count. Decoding may only
// allocate memory in proportion to the bytes that are there, whatever the count is.
func TestCountsTakeNoMemory(t *testing.T) {
	testenv.SkipIfShort(t)
	const (
		rest    = 1000
		maximum = 100 // bytes of memory for a byte of the message
		fixed   = 64 << 10
	)
	frames := [][]byte{Append(nil, several()[:20], 0)}
	for _, m := range samples() {
		frames = append(frames, encode(&m, 0))
	}
	for _, whole := range frames {
		for i := range whole {
			for _, count := range []uint64{rest / 20, rest / 2, rest, 1 << 20, 1 << 62} {
				b := append(binary.AppendUvarint(slices.Clone(whole[:i]), count), make([]byte, rest)...)
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				decode(b, 0)
				runtime.ReadMemStats(&after)
				if took := after.TotalAlloc - before.TotalAlloc; took > uint64(fixed+maximum*len(b)) {
					t.Fatalf("%x with %d at byte %d: %d bytes take %d bytes of memory", whole, count, i, len(b), took)
				}
			}
		}
	}
}

// The pieces of a divided token are most digests of a large comparison.
func TestDigestOfAPieceIsSmall(t *testing.T) {
	const pieces, maxBytes = 100, 22
	var b protocol.Compare
	rest := protocol.KeyRange{First: 1 << 60, Last: 1 << 60}
	for i := range pieces {
		end := protocol.Position{At: 1 << 60, Key: protocol.Key{Type: "tenant@outcome", Name: fmt.Sprintf("%03d", i)}}
		b.Digests = append(b.Digests, protocol.Digest{KeyRange: rest.Before(end), Sum: protocol.Sum{1, 2}})
		rest = rest.From(end)
	}
	m := protocol.Message{Cluster: upgrade.TokenParts, Body: &b}
	frame := encode(&m, 0)
	if got, err := decode(frame, 0); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("got %+v, %v, want %+v", got.Body, err, b)
	}
	if got := len(frame) / pieces; got > maxBytes {
		t.Errorf("got %d bytes for each digest, want at most %d", got, maxBytes)
	}
}

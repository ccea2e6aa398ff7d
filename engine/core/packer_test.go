package core

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"unsafe"

	"pgregory.net/rapid"
)

// TestPackedPages checks that packed pages come back as they were. If a byte of them is damaged or
// missing, either a checksum finds that, or names and data are still right.
func TestPackedPages(t *testing.T) {
	stamps := []Stamp{{Epoch{3, 1 << bootBits, "a"}, 7}, {Epoch{2, 5, "b"}, 1}, {}}
	rapid.Check(t, func(t *rapid.T) {
		var w words
		if rapid.Bool().Draw(t, "all words are taken") {
			w.list = make([]string, maxWords)
		}
		var ps []Page
		for range rapid.IntRange(1, 4).Draw(t, "pages") {
			p := Page{Name: rapid.StringMatching(`[a-z/]{0,40}`).Draw(t, "name"), Stamp: rapid.SampledFrom(stamps).Draw(t, "stamp"),
				Data: rapid.SliceOfN(rapid.Byte(), 0, 200).Draw(t, "data")}
			p.Sum = PageSum(p.Name, p.Data)
			ps = append(ps, p)
		}
		b := w.pack(nil, stamps[0], ps)
		same := func(got []Page, stamped bool) bool {
			return slices.EqualFunc(got, ps, func(x, y Page) bool {
				return x.Name == y.Name && string(x.Data) == string(y.Data) && (!stamped || x.Stamp == y.Stamp && x.Sum == y.Sum)
			})
		}
		if got := w.unpack(nil, stamps[0], b); !same(got, true) {
			t.Fatalf("%v came back as %v", ps, got)
		}
		for i := range b {
			if got := w.unpack(nil, stamps[0], b[:i]); SoundPages(got) {
				t.Fatalf("the first %d of %d bytes are read as %v", i, len(b), got)
			}
			bent := slices.Clone(b)
			bent[i] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
			if got := w.unpack(nil, stamps[0], bent); SoundPages(got) && !same(got, false) {
				t.Fatalf("with byte %d damaged, %v is read as %v", i, ps, got)
			}
		}
	})
}

// TestRest checks that a copy rests after a while without changes, and goes on as before when it is
// used again.
func TestRest(t *testing.T) {
	c := New(Config{Self: "b"}, 0, nil)
	k, now := Key{"t", "k"}, Time(0)
	var want []Page
	last := Stamp{}
	commit := func(seq uint64, changed ...string) {
		t.Helper()
		b := &Accept{Prev: last, Stamp: Stamp{Epoch{1, 1, "a"}, seq}}
		for _, name := range changed {
			data := fmt.Appendf(nil, "%s%d", name, seq)
			b.Pages = append(b.Pages, Page{name, b.Stamp, PageSum(name, data), data})
		}
		if code := c.replica.acceptCommit(c.copies.slot(k), b); code != CodeOK {
			t.Fatal(code)
		}
		want, last = mergePages(want, b.Pages, nil), b.Stamp
	}
	check := func(rests bool) {
		t.Helper()
		s := c.copies.slots.find(k)
		if got := s.live == &packedLive && s.packed != ""; got != rests {
			t.Errorf("at %d, the copy rests: %t, want %t", now, got, rests)
		}
		if stamp, got := c.State(k); stamp != last || !reflect.DeepEqual(got, want) {
			t.Errorf("at %d, the copy is %v of %s, want %v of %s", now, got, stamp, want, last)
		}
	}
	pass := func(d Time) {
		for end := now + d; now < end; {
			now += 10 * ms
			c.Step(now, &Tick{}, nil)
		}
	}
	commit(1, "a", "b")
	pass(Time(restAfter) / 2)
	commit(2, "b")
	pass(Time(restAfter) * 3 / 4)
	check(false)
	pass(Time(restAfter) / 2)
	check(true)
	commit(3, "a")
	check(false)
	pass(2 * Time(restAfter))
	check(true)
	c.copies.drop(c.copies.slots.find(k))
	if n := c.copies.slots.count(); n > 0 || !reflect.ValueOf(packedLive).IsZero() {
		t.Errorf("after the drop, %d slots are left, and slots at rest share %v", n, packedLive)
	}
}

// TestSentTogether checks that copies at rest cost few allocations when they are sent together, and
// that each has its own pages.
func TestSentTogether(t *testing.T) {
	const copies = 300
	c := New(Config{Self: "b"}, 0, nil)
	var slots []*slot
	for i := range copies {
		data := []byte(fmt.Sprint("data of ", i))
		s, at := c.copies.slot(Key{"t", fmt.Sprint(i)}), Stamp{Epoch{1, 1, "a"}, 1}
		c.copies.install(s, at.Epoch, at, []Page{{"a", at, PageSum("a", data), data}, {"b", at, PageSum("b", nil), nil}})
		c.copies.pack(s)
		slots = append(slots, s)
	}
	sent := make([]SentCopy, copies)
	allocations := testing.AllocsPerRun(10, func() {
		var buf pageBuffer
		for i, s := range slots {
			sent[i] = c.copies.entry(&buf, s, true)
		}
	})
	if maximum := copies / 10.0; allocations > maximum {
		t.Errorf("%d copies take %v allocations, want at most %v", copies, allocations, maximum)
	}
	for i, s := range slots {
		data := fmt.Sprint("data of ", i)
		if len(sent[i].Pages) != 2 || string(sent[i].Pages[0].Data) != data || !SoundPages(sent[i].Pages) {
			t.Errorf("%s is sent with %v, want %q", s.id, sent[i].Pages, data)
		}
	}
}

// TestSlotSize holds slots below the sizes in which Go allocates them. One more byte would cost 16
// for each key.
func TestSlotSize(t *testing.T) {
	if n := unsafe.Sizeof(slot{}); n > 144 {
		t.Errorf("a slot takes %d bytes, want at most 144", n)
	}
	if n := unsafe.Sizeof(live{}); n > 96 {
		t.Errorf("the live part of a slot takes %d bytes, want at most 96", n)
	}
}

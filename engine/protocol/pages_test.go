package protocol

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/internal/test/testenv"

	"pgregory.net/rapid"
)

// TestPageListIsAMap checks that after any commits a Pages has the same pages as a plain map,
// however many blocks it has. Pages that it returned earlier must not change.
func TestPageListIsAMap(t *testing.T) {
	name := rapid.Custom(func(t *rapid.T) string { return fmt.Sprintf("p%04d", rapid.IntRange(0, 1500).Draw(t, "n")) })
	rapid.Check(t, func(t *rapid.T) {
		model := map[string]Page{}
		for i := range rapid.IntRange(0, 1200).Draw(t, "at first") {
			n := fmt.Sprintf("p%04d", i*5%1500)
			model[n] = Page{Name: n}
		}
		var list Pages
		list = NewPages(sortedPages(model))
		type version struct {
			all  []Page
			want map[string]Page
		}
		var old []version
		check := func(l Pages, want map[string]Page) {
			t.Helper()
			all := l.All()
			if !slices.EqualFunc(all, sortedPages(want), samePage) || l.Len() != len(want) {
				t.Fatalf("%d pages (%d said), want %d", len(all), l.Len(), len(want))
			}
			i := 0
			for p := range l.Each() {
				if !samePage(*p, all[i]) {
					t.Fatalf("page %d is %v, want %v", i, p, all[i])
				}
				i++
			}
			if l.many != nil && (len(want) <= MaxBlockPages ||
				slices.ContainsFunc(l.many.blocks, func(b []Page) bool { return len(b) == 0 || len(b) > MaxBlockPages })) {
				t.Fatalf("%d pages in blocks %v", len(want), l.many.blocks)
			}
		}
		for seq := range rapid.IntRange(1, 12).Draw(t, "commits") {
			old = append(old, version{list.All(), maps.Clone(model)})
			changed, removed := map[string]Page{}, []string{}
			first, many := rapid.IntRange(0, 1500).Draw(t, "first"), rapid.SampledFrom([]int{0, 0, 1, 70, 1000}).Draw(t, "run")
			if rapid.Bool().Draw(t, "removes a run") {
				for i := range many {
					removed = append(removed, fmt.Sprintf("p%04d", (first+i)%1500))
				}
			} else {
				for i := range many {
					n := fmt.Sprintf("p%04d", (first+i)%1500)
					changed[n] = Page{Name: n, Stamp: Stamp{Seq: uint64(seq) + 1}}
				}
			}
			for _, n := range rapid.SliceOfN(name, 0, 5).Draw(t, "changed") {
				changed[n] = Page{Name: n, Stamp: Stamp{Seq: uint64(seq) + 1}}
			}
			removed = append(removed, rapid.SliceOfN(name, 0, 5).Draw(t, "removed")...)
			removed = slices.DeleteFunc(removed, func(n string) bool { _, ok := changed[n]; return ok })
			for _, n := range removed {
				delete(model, n)
			}
			maps.Copy(model, changed)
			list = list.Merge(sortedPages(changed), removed)
			check(list, model)
			for _, n := range append(slices.Collect(maps.Keys(changed)), removed...) {
				p, ok := list.Get(n)
				if want, has := model[n]; ok != has || !samePage(p, want) {
					t.Fatalf("%s is %v, %t", n, p, ok)
				}
			}
		}
		for i, v := range old {
			if !slices.EqualFunc(v.all, sortedPages(v.want), samePage) {
				t.Fatalf("what was given before commit %d has changed", i)
			}
		}
	})
}

func samePage(a, b Page) bool { return a.Name == b.Name && a.Stamp == b.Stamp }

func sortedPages(m map[string]Page) []Page {
	return slices.SortedFunc(maps.Values(m), func(a, b Page) int { return cmp.Compare(a.Name, b.Name) })
}

func manyPages(n int) []Page {
	var ps []Page
	for i := range n {
		ps = append(ps, Page{Name: fmt.Sprintf("entries/%08d", i), Data: []byte("value")})
	}
	return ps
}

// TestPageListCostsWhatChanges checks that a commit of one page costs about the same for any number
// of pages. 1,000 such commits to 100,000 pages may cost half as much as 100 commits that copy
// all pages.
func TestPageListCostsWhatChanges(t *testing.T) {
	testenv.SkipIfShort(t)
	ps := manyPages(100_000)
	list := NewPages(ps)
	wholeBytes, wholeTime := cost(func() {
		for range 100 {
			mergePages(ps, ps[500:501], nil)
		}
	})
	bytes, elapsed := cost(func() {
		for i := range 1000 {
			list = list.Merge(ps[i*97:i*97+1], nil)
		}
	})
	if bytes > wholeBytes/2 {
		t.Errorf("1,000 commits allocate %d bytes, want at most %d", bytes, wholeBytes/2)
	}
	if testenv.CheckRealTime && elapsed > wholeTime/2 {
		t.Errorf("1,000 commits take %s, want at most %s", elapsed, wholeTime/2)
	}
}

// cost returns how many bytes f allocates, and how long it takes.
func cost(f func()) (uint64, time.Duration) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	began := time.Now()
	f()
	elapsed := time.Since(began)
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc, elapsed
}

func BenchmarkPageListMerge(b *testing.B) {
	for _, n := range []int{10, 100, 10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			ps := manyPages(n)
			list := NewPages(ps)
			i := 0
			b.ReportAllocs()
			for b.Loop() {
				i = (i + 7919) % n
				list = list.Merge(ps[i:i+1], nil)
			}
		})
	}
}

// TestPageSum compares PageSum with its definition, for names of all lengths and the usual ones.
func TestPageSum(t *testing.T) {
	for n := range len(FirstRequestPage) + 2 {
		for _, letters := range []string{FirstRequestPage + "0", strings.Repeat("\xffé", 10)} {
			name := letters[:n]
			for _, data := range []string{"", "some data"} {
				want := crc32.Checksum([]byte(name+data), crc32.MakeTable(crc32.Castagnoli))
				if got := PageSum(name, []byte(data)); got != want {
					t.Errorf("page %q with %q has the sum %x, want %x", name, data, got, want)
				}
			}
		}
	}
}

func TestHasState(t *testing.T) {
	for names, want := range map[string]bool{
		"":               false,
		"@req":           false,
		"@active @req":   true,
		"@remind/x @req": true,
		"@req value":     true,
	} {
		var pages []Page
		for name := range strings.FieldsSeq(names) {
			pages = append(pages, Page{Name: name})
		}
		if got := NewPages(pages).HasState(); got != want {
			t.Errorf("pages %q: got %t, want %t", names, got, want)
		}
	}
}

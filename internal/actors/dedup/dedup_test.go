package dedup

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
)

// dedupKey is a key with its owners. It runs each message unless the key remembers it.
type dedupKey struct {
	t       *testing.T
	answers int
	state   map[string]protocol.Page
	stamp   protocol.Stamp
	real    protocol.Time // since the test began
	ahead   protocol.Time // how far the owner's clock is from that
	changed protocol.Time // when the state changed last, in real time
	owners  uint64        // how many there were
	w       *Table
	ran     map[string]int
	written int // bytes of pages
}

func newKeeper(t *testing.T, answers int) *dedupKey {
	return &dedupKey{t: t, answers: answers, state: map[string]protocol.Page{}, ran: map[string]int{}}
}

// move gives the key a new owner, whose clock shows another time.
func (k *dedupKey) move(ahead time.Duration) {
	k.w, k.ahead = nil, protocol.Time(ahead)
	k.owners++
}

func (k *dedupKey) wait(d time.Duration) { k.real += protocol.Time(d) }

// delete deletes the key's state, as the Core does: the pages of requests stay.
func (k *dedupKey) delete() {
	maps.DeleteFunc(k.state, func(name string, _ protocol.Page) bool { return !protocol.IsDedupPage(name) })
	k.changed = k.real
	k.stamp.Seq++
}

// evict forgets a deleted key, as the Core does after a while.
func (k *dedupKey) evict() {
	clear(k.state)
	k.w, k.stamp, k.changed = nil, protocol.Stamp{}, k.real
}

// ask sends a message that was first sent the given time ago, and returns what Find knew of it.
func (k *dedupKey) ask(id string, tried time.Duration) (*protocol.Executed, Found) {
	return k.send(protocol.Request{RequestID: id}, tried)
}

func (k *dedupKey) send(r protocol.Request, tried time.Duration) (*protocol.Executed, Found) {
	id := r.RequestID
	r.Method = "add"
	next := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: k.owners, Member: "m"}, Seq: k.stamp.Seq + 1}
	e := &protocol.Execute{Request: r, Tried: tried, State: pagesOf(k.state), Stamp: k.stamp, Next: next,
		Since: k.changed + k.ahead, Now: k.real + k.ahead}
	if k.w == nil {
		k.w = Load(e, k.answers)
	}
	if x, found := k.w.Find(e); found != New {
		return x, found
	}
	k.ran[id]++
	k.stamp = next
	x := &protocol.Executed{Body: []byte(id), Stamp: k.stamp, Changes: []protocol.Change{{Name: "v"}}}
	k.w.Note(e, x)
	for _, ch := range x.Changes[1:] {
		if ch.Delete {
			delete(k.state, ch.Name)
			continue
		}
		k.state[ch.Name] = protocol.Page{Name: ch.Name, Stamp: k.stamp, Data: ch.Data}
		k.written += len(ch.Data)
	}
	k.changed = k.real
	return x, New
}

func (k *dedupKey) is(what, id string, tried time.Duration, want ...Found) {
	k.t.Helper()
	_, found := k.ask(id, tried)
	for _, w := range want {
		if found == w {
			return
		}
	}
	k.t.Errorf("%s, %q first sent %s ago gives %d; want one of %d", what, id, tried, found, want)
}

// kept returns how many requests have their answers.
func (k *dedupKey) kept() (n int) {
	for name, p := range k.state {
		r, _, _ := parseRequests(nil, name, p.Data)
		n += r.requests
	}
	return n
}

// pagesOf returns the pages of a map, whose keys are their names.
func pagesOf(m map[string]protocol.Page) protocol.Pages {
	names := slices.AppendSeq(make([]string, 0, len(m)), maps.Keys(m))
	slices.Sort(names)
	ps := make([]protocol.Page, 0, len(m))
	for _, name := range names {
		p := m[name]
		p.Name = name
		ps = append(ps, p)
	}
	return protocol.NewPages(ps)
}

// The clocks of two owners are never compared. Whatever the next owner's clock shows, a message
// that took effect is not new, and a new message is run.
func TestOwnersWithOtherClocks(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, ahead := range []time.Duration{-time.Hour, -5 * time.Second, 5 * time.Second, 1000 * time.Hour} {
		k := newKeeper(t, 4)
		for i := range 3000 {
			k.is("at first", fmt.Sprint("id", i), 0, New)
			k.wait(time.Millisecond)
		}
		k.move(ahead)
		what := fmt.Sprintf("an owner whose clock is %s ahead", ahead)
		for i := range 3000 {
			k.is(what, fmt.Sprint("id", i), time.Duration(3000-i)*time.Millisecond+time.Second, Ran, RanBefore, Unknown)
		}
		k.wait(10 * time.Second)
		k.is(what, "a new one", time.Second, New)
	}
}

// Drawn ids are soon forgotten, because callers report when they repeat them. A message that may
// have been forgotten is not run.
func TestDrawnIDsAreForgotten(t *testing.T) {
	k := newKeeper(t, 3)
	for i := range 10 {
		k.is("at first", fmt.Sprint(i), 0, New)
		k.wait(10 * time.Second)
		if i%2 == 1 {
			k.move(time.Duration(i) * time.Hour)
		}
	}
	if n := k.kept(); n < 3 || n >= 3+pageRequests {
		t.Errorf("%d requests are kept; 3 are wanted, and less than a page more", n)
	}
	for i := range 10 {
		want := Unknown
		if i >= 10-k.kept() {
			want = Ran
		}
		k.is("later", fmt.Sprint(i), time.Duration(10-i)*10*time.Second, want)
	}
	k.is("first sent after all that were forgotten", "late", time.Second, New)
}

// A busy key keeps its most recent requests for a short time, so that a quick repeat gets its
// answer. It does not keep them without limit, nor for longer than necessary.
func TestWindowOfBusyKey(t *testing.T) {
	const size, every = 4, 100 * time.Millisecond
	k := newKeeper(t, size)
	n := 0
	add := func(many int, pause time.Duration) {
		for range many {
			k.wait(pause)
			n++
			k.is("at first", fmt.Sprint("id", n), 0, New)
		}
	}
	add(300, every)
	if n := int(minAnswerTTL / protocol.Time(every)); k.kept() < n || k.kept() > n+1+pageRequests {
		t.Errorf("%d requests are kept of %s, one every %s", k.kept(), time.Duration(minAnswerTTL), every)
	}
	k.is("a repeat that is found", fmt.Sprint("id", n-5), 500*time.Millisecond, Ran)
	k.is("a repeat that was lost the first time", "lost", 500*time.Millisecond, New)
	k.is("an old one", "old", 2*time.Duration(minAnswerTTL), Unknown)
	add(1500, time.Millisecond)
	if n := k.kept(); n > maxAnswersFactor*size || n <= maxAnswersFactor*size-pageRequests {
		t.Errorf("%d requests are kept, at most %d should be", n, maxAnswersFactor*size)
	}
	add(1, time.Minute)
	if n := k.kept(); n < size || n >= size+pageRequests {
		t.Errorf("%d requests are kept after a pause; %d should be, and less than a page more", n, size)
	}
}

// A request is not run again after its key was deleted, however soon it is repeated. Once the
// deleted key is forgotten, requests that it may have run are not run either.
func TestWindowAfterDelete(t *testing.T) {
	for _, moved := range []bool{true, false} {
		k := newKeeper(t, 3)
		what := fmt.Sprintf("moved %t, ", moved)
		k.is(what+"on an unused key", "a", protocol.MaxRetryAge+time.Second, Unknown)
		k.is(what+"on an unused key", "a", protocol.MaxRetryAge/2, New)
		k.delete()
		if moved {
			k.move(-time.Hour)
		}
		k.is(what+"at the same instant", "a", 0, Ran)
		k.is(what+"at the same instant", "a", 1, Ran)
		k.is(what+"at the same instant", "b", 1, New)
		k.wait(protocol.MaxRetryAge + time.Millisecond)
		k.is(what+"later", "a", protocol.MaxRetryAge, Ran)
		k.evict()
		k.is(what+"forgotten", "a", protocol.MaxRetryAge+time.Second, Unknown)
		k.is(what+"forgotten", "c", time.Second, New)
	}
}

// A repeated request gets the stamp of its own write, also if its page has requests of several
// owners.
func TestStampsOfSeveralOwners(t *testing.T) {
	k := newKeeper(t, 10)
	want := map[string]protocol.Stamp{}
	for i := range 6 {
		if i%2 == 0 {
			k.move(0)
		}
		id := fmt.Sprint("id", i)
		x, _ := k.ask(id, 0)
		want[id] = x.Stamp
	}
	if len(k.state) != 1 || want["id0"].Epoch == want["id5"].Epoch {
		t.Fatalf("%d pages, stamps %v; one page with several epochs is wanted", len(k.state), want)
	}
	for id, stamp := range want {
		if x, found := k.ask(id, time.Second); found != Ran || x.Stamp != stamp {
			t.Errorf("%s gives %d, %v; want stamp %s", id, found, x, stamp)
		}
	}
}

// A key that was written without request IDs runs new requests, however soon they follow.
func TestNewRequestAfterOtherWrites(t *testing.T) {
	k := newKeeper(t, 3)
	k.state["v"], k.stamp.Seq = protocol.Page{Name: "v"}, 1
	k.is("sent before the write", "a", time.Second, New)
}

// Large answers are kept while there is room for them, and never more than fit beside the state.
func TestLargeAnswers(t *testing.T) {
	k := newKeeper(t, 1000)
	long := strings.Repeat("x", 60<<10)
	for i := range 100 {
		id := fmt.Sprint("id", i)
		e := &protocol.Execute{Request: protocol.Request{Method: "add", RequestID: id}, State: pagesOf(k.state),
			Stamp: k.stamp, Now: k.real}
		if k.w == nil {
			k.w = Load(e, k.answers)
		}
		k.stamp.Seq++
		x := &protocol.Executed{Body: []byte(long), Changes: []protocol.Change{{Name: "v"}}}
		k.w.Note(e, x)
		for _, ch := range x.Changes[1:] {
			if ch.Delete {
				delete(k.state, ch.Name)
			} else {
				k.state[ch.Name] = protocol.Page{Data: ch.Data}
			}
		}
	}
	size := 0
	for name, p := range k.state {
		size += len(name) + len(p.Data)
	}
	if size > maxDedupPageBytes || size < maxAnswerBytes-len(long) {
		t.Errorf("100 answers of %d bytes take %d; at most %d are allowed", len(long), size, maxDedupPageBytes)
	}
	k.is("the first", "id0", time.Second, Unknown)
	k.is("the last", "id99", 0, Ran)
}

// A repeated request gets its first answer, unless that was too long.
func TestAnswersOfRequests(t *testing.T) {
	k := newKeeper(t, 3)
	e := func(method, id string) *protocol.Execute {
		return &protocol.Execute{Request: protocol.Request{Method: method, RequestID: id}, State: pagesOf(k.state),
			Stamp: k.stamp, Now: k.real}
	}
	w := Load(e("add", "a"), k.answers)
	note := func(id string, x *protocol.Executed) {
		x.Changes = []protocol.Change{{Name: "v"}}
		w.Note(e("add", id), x)
		for _, ch := range x.Changes {
			k.state[ch.Name] = protocol.Page{Data: ch.Data}
		}
	}
	note("short", &protocol.Executed{Body: []byte("yes")})
	note("long", &protocol.Executed{Body: make([]byte, MaxKept+1)})
	if x, found := w.Find(e("add", "short")); found != Ran || string(x.Body) != "yes" {
		t.Errorf("a request with a short answer gives %+v, %d", x, found)
	}
	if x, found := w.Find(e("add", "long")); found != RanBefore || x != nil {
		t.Errorf("a request with a long answer gives %+v, %d", x, found)
	}
}

func TestNoteRecordsWritesAndRepeats(t *testing.T) {
	write := []protocol.Change{{Name: "v"}}
	for name, c := range map[string]struct {
		outcome               protocol.Executed
		wantFirst, wantRepeat Found
	}{
		"write":                   {protocol.Executed{Body: []byte("ok"), Changes: write}, Ran, Ran},
		"no change":               {protocol.Executed{Body: []byte("nothing")}, New, Ran},
		"error":                   {protocol.Executed{AppCode: protocol.AppListed, Text: "no funds", Body: []byte("why")}, New, Ran},
		"error after a migration": {protocol.Executed{AppCode: protocol.AppFailed, Changes: write}, New, Ran},
		"refusal":                 {protocol.Executed{AppCode: protocol.AppRetry}, New, New},
		"handler not called":      {protocol.Executed{AppCode: protocol.AppFailed, Skipped: true}, New, New},
		"long poll":               {protocol.Executed{Waits: true}, New, New},
	} {
		for isRepeat, want := range map[bool]Found{false: c.wantFirst, true: c.wantRepeat} {
			e := &protocol.Execute{Request: protocol.Request{RequestID: "id", IsRepeat: isRepeat}}
			x := c.outcome
			Load(e, Answers).Note(e, &x)
			pages := map[string]protocol.Page{}
			for _, ch := range x.Changes {
				pages[ch.Name] = protocol.Page{Data: ch.Data}
			}
			late := &protocol.Execute{Request: protocol.Request{RequestID: "id"}, State: pagesOf(pages)}
			got, found := Load(late, Answers).Find(late)
			if found != want {
				t.Errorf("%s, repeat: %t: got %d for a late attempt, want %d", name, isRepeat, found, want)
			} else if found == Ran && (got.AppCode != x.AppCode || got.Text != x.Text || !bytes.Equal(got.Body, x.Body)) {
				t.Errorf("%s: got the outcome %+v, want %+v", name, got, c.outcome)
			}
		}
	}
}

// FuzzWindow builds a Table from any pages. It must stay within its size and find what it notes.
func FuzzWindow(f *testing.F) {
	e := protocol.Execute{Request: protocol.Request{Method: "add", RequestID: "id"},
		Next: protocol.Stamp{Epoch: protocol.Epoch{Member: "m"}, Seq: 1}}
	r := newRecord(nil, &e, &protocol.Executed{Body: []byte("answer")}, 0)
	one := appendRecord(nil, &r, nil)
	f.Add("@req/000000000000", one, "@reqs/b", []byte("short"), uint8(3))
	f.Add("@req/0000000000ff", append(one, one...), "@reqs/00000001", make([]byte, 33), uint8(3))
	f.Add("@req/00ffffffffff", bytes.Repeat(one, 20), "@req/00fffffffff0", bytes.Repeat(one, 20), uint8(1))
	f.Add("@req/0000000000ff", append(one, one[:9]...), "@reqs/00000001", make([]byte, 8), uint8(3))
	// The first request is written to a page whose name is taken by one that cannot be parsed.
	f.Add("@req/000000000000", one[:9], "@reqs/b", []byte("short"), uint8(3))
	f.Add("@req/000000000000", bytes.Repeat(one, pageRequests), pageName(pageRequests), one[:9], uint8(3))
	f.Add("@req/", bytes.Repeat([]byte{0xff}, 30), "@reqs/\x00", bytes.Repeat([]byte{0xff}, 17), uint8(0))
	f.Fuzz(func(t *testing.T, name1 string, page1 []byte, name2 string, page2 []byte, size uint8) {
		if strings.HasPrefix(name1, "@req/7") || strings.HasPrefix(name2, "@req/7") {
			t.Skip("no key counts so far")
		}
		n := int(size%8) + 1
		k := newKeeper(t, n)
		k.state = map[string]protocol.Page{name1: {Data: page1}, name2: {Data: page2}, "v": {Data: []byte("x")}}
		k.stamp.Seq = 1
		for i := range maxAnswersFactor*n + 2 {
			id := fmt.Sprint("fresh", i)
			if _, found := k.ask(id, 0); found != New {
				t.Fatalf("a new message gives %d", found)
			}
			if x, found := k.ask(id, 0); found != Ran || string(x.Body) != id {
				t.Fatalf("what was noted is found as %v %d", x, found)
			}
			k.wait(time.Millisecond)
		}
		if len(k.state) > maxAnswersFactor*n+4+n { // those that are no requests stay
			t.Errorf("a window of %d has %d pages", n, len(k.state)-1)
		}
		k.move(time.Hour)
		if _, found := k.ask(fmt.Sprint("fresh", maxAnswersFactor*n+1), 0); found != Ran {
			t.Error("a window that is made again has lost the newest")
		}
	})
}

func TestRequestWithTheHashOfAnotherIsNew(t *testing.T) {
	k := newKeeper(t, 8)
	k.ask("one", 0)
	k.w.recent.list[0] = maphash.String(seed, "other")
	k.is("after a collision", "other", 0, New)
}

func TestUnparsablePageIsDeleted(t *testing.T) {
	k := newKeeper(t, 8)
	const name = requestPrefix + "damaged"
	k.state[name] = protocol.Page{Name: name}
	k.ask("one", 0)
	if _, ok := k.state[pageName(1)]; !ok || len(k.state) != 1 {
		t.Errorf("got the pages %v, want only a new one", k.state)
	}
}

func TestRetryIsUnknownIfAPageCannotBeParsed(t *testing.T) {
	k := newKeeper(t, 4)
	k.is("at first", "paid", 0, New)
	page := k.state[protocol.FirstRequestPage]
	page.Data = page.Data[:len(page.Data)-1]
	k.state[protocol.FirstRequestPage] = page
	k.wait(time.Second)
	k.move(0)
	k.is("with the damaged page", "paid", time.Second, Unknown)
	k.is("with the damaged page", "next", 0, New)
	k.move(0)
	k.is("after the page was replaced", "paid", time.Second, Unknown)
	k.is("after the page was replaced", "next", time.Millisecond, Ran)
}

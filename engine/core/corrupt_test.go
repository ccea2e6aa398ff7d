package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// TestDamagedMemory checks that a page that changes in a member's memory ends that member, as soon
// as its copy is loaded or would be given to others. The damaged copy is not sent, and a commit
// with it is refused. The other members keep the key as it was.
func TestDamagedMemory(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: protocol.EpochNumber(1, 0), Member: "a"}
	old := protocol.Stamp{Epoch: e, Seq: 1}
	sound, bent := []byte("state"), []byte("stAte")
	page := func(name string, data []byte) protocol.Page {
		return protocol.Page{Name: name, Stamp: old, Sum: protocol.PageSum(name, sound), Data: data}
	}
	saved := func(string) *contents {
		return &contents{Copies: []protocol.StoredCopy{{Key: key, Meta: protocol.CopyMeta{Promised: e, Stamp: old},
			Pages: []protocol.Page{page("p", sound), page("q", sound)}}}}
	}
	spoil := func(c *Core) {
		c.copies.slot(key).pages = protocol.NewPages([]protocol.Page{page("p", sound), page("q", bent)})
		c.copies.cache.use(key)
	}
	placement := newScene(3, saved).placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	var owner, other string
	{
		s := newScene(3, saved)
		s.run(40*ms, map[protocol.Time]*protocol.Placement{0: placement})
		owner = s.cores["a"].Explain(key).Owner
		other = map[string]string{"a": "b", "b": "c", "c": "a"}[owner]
	}
	call := func(s *scene) {
		s.step(owner, s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "m"}, Deadline: s.now + 1000*ms})
	}
	for name, x := range map[string]struct {
		bad    string
		what   string
		saved  func(string) *contents
		before func(s *scene)
		during func(c *Core) // called while the owner's handler runs
		after  func(s *scene)
	}{
		"loaded by the owner": {bad: owner, what: "copy", before: func(s *scene) { spoil(s.cores[owner]) }},
		"promised": {bad: other, what: "copy", before: func(s *scene) { spoil(s.cores[other]) }, saved: func(id string) *contents {
			if id == owner {
				return nil
			}
			return saved(id)
		}},
		"fetched": {bad: other, what: "copy", before: func(s *scene) {
			spoil(s.cores[other])
			s.step(other, s.now, &Recv{protocol.Message{From: owner, To: other, FromInc: s.cores[owner].env.cfg.Incarnation, Version: 5,
				Body: &protocol.Fetch{Keys: []protocol.Key{key}}}})
		}},
		"sent whole": {bad: owner, what: "copy", after: func(s *scene) {
			spoil(s.cores[owner])
			a := s.cores[owner].copies.cached(key).act
			a.begin(s.cores[owner].env)
			s.cores[owner].owner.proposer.newOp(a) // as if a replica had not answered yet
			s.step(owner, s.now, &Recv{protocol.Message{From: other, To: owner, FromInc: s.cores[other].env.cfg.Incarnation, Version: 5,
				Body: &protocol.Accepted{Op: a.op, Key: key, Code: protocol.CodeNeedFull}}})
		}},
		"written back": {bad: owner, what: "commit", during: func(c *Core) {
			a := c.copies.cached(key).act
			a.pages = a.pages.Merge([]protocol.Page{page("q", bent)}, nil)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if x.saved == nil {
				x.saved = saved
			}
			s := newScene(3, x.saved)
			// Without offers, nobody gets the copy in another way.
			s.drop = func(m protocol.Message) bool { _, is := m.Body.(*protocol.Offer); return is }
			ended := map[string]string{}
			s.on = func(id string, e Effect) {
				switch e := e.(type) {
				case *Send:
					var ps []protocol.Page
					switch b := e.Msg.Body.(type) {
					case *protocol.Promise:
						ps = b.Pages
					case *protocol.Fetched:
						ps = b.Entries[0].Pages
					case *protocol.Accept:
						if x.during == nil {
							ps = b.Pages
						}
					}
					if !protocol.SoundPages(ps) {
						t.Errorf("%s sends %T with a damaged page", id, e.Msg.Body)
					}
				case *Corrupt:
					ended[id] = e.What
				case *protocol.Execute:
					if x.during != nil {
						x.during(s.cores[id])
					}
					s.step(id, s.now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq,
						Changes: []protocol.Change{{Name: "p", Data: []byte("new")}}})
				}
			}
			s.run(40*ms, map[protocol.Time]*protocol.Placement{0: placement})
			if x.before != nil {
				x.before(s)
			}
			call(s)
			s.run(200*ms, nil)
			if x.after != nil {
				x.after(s)
			}
			if len(ended) != 1 || ended[x.bad] != x.what {
				t.Errorf("ended: %v, want the %s of %s", ended, x.what, x.bad)
			}
			if out := s.cores[x.bad].Step(s.now, &Tick{}, nil); len(out) > 0 {
				t.Errorf("%s goes on: %v", x.bad, out)
			}
			for id, c := range s.cores {
				if r := c.Snapshot(); id != x.bad && (len(r) != 1 || !protocol.SoundPages(r[0].Pages)) {
					t.Errorf("%s holds %v", id, r)
				}
			}
		})
	}
}

// TestScrub changes a byte of a page that nobody uses. The walk finds it, wherever it is, at its
// limited rate.
func TestScrub(t *testing.T) {
	e := protocol.Epoch{Version: 5, Number: protocol.EpochNumber(1, 0), Member: "a"}
	const keys, pages, size = 1000, 200, 1000 // only every tenth key has all pages
	saved := func(string) *contents {
		s := &contents{}
		for k := range keys {
			r := protocol.StoredCopy{Key: protocol.Key{Type: "t", Name: fmt.Sprint(k)},
				Meta: protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}}}
			for p := range pages {
				data := make([]byte, size)
				if name := fmt.Sprintf("%03d", p); k%10 == 0 || p == 0 {
					r.Pages = append(r.Pages, protocol.Page{Name: name, Stamp: protocol.Stamp{Epoch: e, Seq: 1},
						Sum: protocol.PageSum(name, data), Data: data})
				}
			}
			s.Copies = append(s.Copies, r)
		}
		return s
	}
	// find returns how long the walk takes until it ends or finds damage.
	find := func(c *Core) (damaged protocol.Key, took time.Duration) {
		began := protocol.Time(scrubEvery)
		for now := began; ; now += 10 * ms {
			for _, x := range c.Step(now, &Tick{}, nil) {
				switch x := x.(type) {
				case *Corrupt:
					return x.Key, 0
				case *ReadFailed:
					return x.Key, 0
				}
			}
			if c.scrub.pass.done {
				return protocol.Key{}, time.Duration(now - began)
			}
		}
	}
	const atRate = (keys/10*pages + keys - keys/10) * size / scrubBytesPerSecond * time.Second
	c := newScene(1, saved).cores["a"]
	if damaged, took := find(c); damaged != (protocol.Key{}) || c.scrub.checked != keys || took < atRate || took > 2*atRate {
		t.Errorf("the walk took %v, checked %d keys and found %q; want %v, %d and nothing", took, c.scrub.checked, damaged, atRate, keys)
	}
	for i, at := range []struct{ key, page int }{{0, 0}, {0, pages - 1}, {keys - 10, pages / 2}, {keys - 1, 0}} {
		c, k := newScene(1, saved).cores["a"], protocol.Key{Type: "t", Name: fmt.Sprint(at.key)}
		damaged := c.storage().copies[k].Pages
		if inCache := i%2 == 0; inCache {
			damaged = protocol.ClonePages(damaged)
			c.copies.slot(k).pages = protocol.NewPages(damaged)
			c.copies.cache.use(k)
		}
		damaged[at.page].Data[size-1] ^= 1
		if found, _ := find(c); found != k {
			t.Errorf("page %d of key %s is damaged, and the walk found %q", at.page, k, found)
		}
	}
}

// TestProgressNamesCorruptPull damages the pages in all answers to pulls. Their code is still
// CodeOK, which must not become the reason for the stall.
func TestProgressNamesCorruptPull(t *testing.T) {
	s := newScene(4, aheadAtC)
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.RangesCopied); ok {
			for i := range b.Entries {
				b.Entries[i].Pages = []protocol.Page{{Name: "p", Sum: protocol.PageSum("p", []byte("state")), Data: []byte("stAte")}}
			}
		}
		return false
	}
	s.run(200*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 7, protocol.Copy, "abc", "abcd", "", map[string]int{"": 3})})
	step, _ := s.cores["d"].Progress()
	const want = "sent a corrupt page"
	hasReason := func(src SourceProgress) bool { return src.Why == want && src.LastError == want }
	if !slices.ContainsFunc(step.Sources, hasReason) {
		t.Errorf("got sources %+v, want one that is stalled with %q", step.Sources, want)
	}
}

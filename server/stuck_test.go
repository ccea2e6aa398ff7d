package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/store"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
)

// scene is a cluster in virtual time. The command line reaches its members without a network.
type scene struct {
	*chainmailtest.Cluster
	t      *testing.T
	write  sync.Map      // id of a member -> func(what string), called before each write to its disk
	short  sync.Map      // ids of members that have too little memory
	full   sync.Map      // ids of members whose disk is full
	change string        // id of the last change
	end    chan struct{} // a hanging disk waits for it
}

func (s *scene) config(i int, c *chainmail.Config) {
	m := faultyMachine{s, c.NodeID}
	clock := testenv.OffsetClock(time.Duration(i) * time.Hour) // only one clock is right
	machine.Of(c).Disk = m
	machine.Of(c).Memory = m
	machine.Of(c).Clock = clock
}

// faultyMachine is the disk and the memory of a member.
type faultyMachine struct {
	s      *scene
	member string
}

func (m faultyMachine) Write(file string, write func() error) error {
	if f, ok := m.s.write.Load(m.member); ok {
		f.(func(string))(file)
	}
	if _, full := m.s.full.Load(m.member); full && file == "copies" {
		return store.ErrNoSpace
	}
	return write()
}

func (m faultyMachine) Usage() (used, limit uint64) {
	if _, short := m.s.short.Load(m.member); short {
		return 99, 100
	}
	return 1, 100
}

// RoundTrip lets any member that works answer a request.
func (s *scene) RoundTrip(r *http.Request) (*http.Response, error) {
	n := s.Any()
	for _, hangs := s.write.Load(n.ID()); hangs || n.Err() != nil; _, hangs = s.write.Load(n.ID()) {
		n = s.Any()
	}
	return serveAPI(n, r), nil
}

// inProcess is a network on which a RoundTripper answers the requests to inside://HOST.
type inProcess struct{ http.RoundTripper }

func (n inProcess) newTransport() *http.Transport {
	t := &http.Transport{}
	t.RegisterProtocol("inside", n.RoundTripper)
	return t
}

// cliOver returns a command line whose requests to inside://HOST go to members.
func cliOver(members http.RoundTripper, stdout, stderr io.Writer) *cli {
	c := newCLI("cluster", Program{}, nil, stdout, stderr)
	c.network = inProcess{members}
	return c
}

// do runs a command, as an operator types it.
func (s *scene) do(line string) string {
	s.t.Helper()
	var out, msgs bytes.Buffer
	c := cliOver(s, &out, &msgs)
	if code := c.run(s.t.Context(), append(strings.Fields(line)[1:], "--http-addr", "inside://localhost")); code != exitOK {
		s.t.Fatalf("%s: code %d\n%s%s", line, code, &out, &msgs)
	}
	if strings.Contains(line, "--detach") {
		s.change = strings.TrimSpace(out.String())
	}
	return out.String()
}

func (s *scene) until(what string, f func() bool) {
	s.t.Helper()
	for end := time.Now().Add(3 * time.Minute); !f(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("not within 3 minutes: %s\n%s", what, s.do("cluster change status"))
		}
	}
}

func (s *scene) remove(i int) {
	s.do(fmt.Sprintf("cluster change apply --remove m%d --yes --detach --accept down,replicas,voters", i))
}

func (s *scene) ended() {
	s.until("the change ends", func() bool {
		return slices.ContainsFunc(coordinator.Of(s.Any()).Placement().History,
			func(ch membership.Change) bool { return ch.ID == s.change })
	})
}

// fill writes 64 values of a size.
func (s *scene) fill(size int) {
	for i := range 64 {
		if _, err := s.Node(0).KV().Put(s.t.Context(), fmt.Sprint("k", i), make([]byte, size)); err != nil {
			s.t.Fatal(err)
		}
	}
}

// kill ends a member, and returns when the others have a leader.
func (s *scene) kill(i int) {
	s.Kill(i)
	s.until("the others have a leader", func() bool {
		leader := coordinator.Of(s.Any()).Status().LeaderID
		return leader != "" && leader != fmt.Sprint("m", i)
	})
}

func (s *scene) down(i int) {
	s.until(fmt.Sprintf("m%d is down", i), func() bool {
		m, _ := coordinator.Of(s.Any()).Placement().Member(fmt.Sprint("m", i))
		return m.Down
	})
}

// A change that stands still always says who it waits for, since when, and which command helps. The
// table has every reason for that. The test does what the text says, and then the change ends.
func TestStuckChange(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const restart = "start it again: cluster agent --config FILE"
	memoryOnly := func(id string) func(int, *chainmail.Config) { // this member loses its copies at a restart
		return func(_ int, c *chainmail.Config) {
			if c.NodeID == id {
				c.Store = chainmail.StoreMemory
			}
		}
	}
	stay := func(id string) func(int, *chainmail.Config) { // after its removal, this member runs until it is killed
		return func(_ int, c *chainmail.Config) {
			if c.NodeID == id {
				c.OnRemoved = func(ctx context.Context) { <-ctx.Done() }
			}
		}
	}
	threeVoters := func(i int, c *chainmail.Config) { c.NonVoter = i >= 3 }
	hang := actor.NewType("hang", actor.Options[struct{ N int }]{})
	forever := actor.Handle(hang, "forever", func(ctx context.Context, _ *struct{ N int }, _ actor.None) (int, error) {
		<-ctx.Done()
		return 0, ctx.Err()
	})
	occupy := func(s *scene, member int) { // with a handler that does not end
		key := "k"
		for i := 0; s.Owner("hang", key) != member; i++ {
			key = fmt.Sprint("k", i)
		}
		ctx, done := context.WithTimeout(context.Background(), time.Hour)
		s.t.Cleanup(done)
		go forever.Ask(ctx, s.Node(0), key, actor.None{})
		time.Sleep(time.Second)
	}
	for _, x := range []stuck{
		{name: "down", who: "m2", why: "it is down", help: restart,
			begin: func(s *scene) { s.kill(2); s.remove(3) },
			mend:  func(s *scene) { s.Restart(2) }},
		{name: "down permanently", options: chainmailtest.Options{Members: 5},
			who: "m2", why: "it is down", help: "cluster change apply --retarget --remove m2",
			begin: func(s *scene) { s.kill(2); s.remove(3) }},
		{name: "silent", who: "m2", why: "it is down", help: restart,
			begin: func(s *scene) { s.Pause(2); s.down(2); s.remove(3) },
			mend:  func(s *scene) { s.Resume(2) }},
		{name: "a disk hangs", options: chainmailtest.Options{Durable: true}, who: "m2", why: "cannot serve: ", help: "look at its disk",
			begin: func(s *scene) {
				s.write.Store("m2", func(string) { <-s.end })
				s.remove(3)
				s.down(2)
			},
			mend: func(s *scene) { s.write.Delete("m2"); close(s.end) }},
		{name: "a disk is full", options: chainmailtest.Options{Durable: true}, who: "m2", why: "it is down", help: restart,
			begin: func(s *scene) { s.full.Store("m2", true); s.fill(1); s.down(2); s.remove(3) },
			mend:  func(s *scene) { s.full.Delete("m2"); s.Restart(2) }},
		{name: "too little memory", who: "m2", why: "it takes no more copies: ", help: "give its process more memory",
			begin: func(s *scene) {
				s.short.Store("m2", true)
				time.Sleep(5 * time.Second)
				s.remove(3)
			},
			mend: func(s *scene) { s.short.Delete("m2") }},
		{name: "a source is missing", options: chainmailtest.Options{Durable: true, Config: memoryOnly("m1")},
			who: "m2", why: "member m1 needs its copies", help: restart,
			begin: func(s *scene) { s.kill(1); s.remove(2); s.Kill(2); s.Restart(1); s.down(2) },
			mend:  func(s *scene) { s.Restart(2) }},
		{name: "a source is lost", options: chainmailtest.Options{Durable: true, Config: memoryOnly("m1")},
			who: "m2", why: "member m1 needs its copies", help: "cluster operator declare-lost m1 m2",
			begin: func(s *scene) { s.kill(1); s.remove(2); s.Kill(2); s.Restart(1); s.down(2) },
			mend:  func(s *scene) { s.do("cluster operator declare-lost m1 m2 --why fire --yes") }},
		{name: "no leader", options: chainmailtest.Options{Durable: true}, who: "m1", why: "the log has no leader", help: restart,
			begin: func(s *scene) {
				s.kill(2)
				s.remove(3)
				s.until("m0 and m3 know the change", func() bool {
					return coordinator.Of(s.Node(0)).Placement().Running != nil && coordinator.Of(s.Node(3)).Placement().Running != nil
				})
				s.Kill(1)
			},
			mend: func(s *scene) { s.Restart(1, 2) }},
		{name: "paused", why: "the change is paused", help: "cluster change resume",
			begin: func(s *scene) { s.kill(2); s.remove(3); s.do("cluster change pause"); s.Restart(2) }},
		{name: "a small transfer limit", who: "m2", why: "no more than 1 bytes", help: "cluster limits --rate 0",
			begin: func(s *scene) { s.fill(256 << 10); s.do("cluster limits --rate 1"); s.remove(3) }},
		{name: "a replica count that needs all", options: chainmailtest.Options{Members: 3, Replicas: 2},
			who: "m2", why: "it is down", help: restart, // without m2, too few members would be left
			begin: func(s *scene) { s.kill(2); s.do("cluster change apply --replicas 3 --detach") },
			mend:  func(s *scene) { s.Restart(2) }},
		{name: "a vote is needed", options: chainmailtest.Options{Members: 3, Replicas: 5, Config: threeVoters},
			who: "m1", why: "member m2 was removed, and cannot give up its vote", help: "cluster change apply --remove m1",
			begin:  func(s *scene) { s.Add(2); s.kill(1); s.down(1); s.remove(2); s.ended() },
			leaves: "m2"},
		{name: "a vote is needed while copies are handed over",
			options: chainmailtest.Options{Members: 3, Replicas: 5, Config: threeVoters, Durable: true, Types: []actor.Registered{hang}},
			who:     "m1", why: "member m2 was removed, and cannot give up its vote", help: restart,
			begin: func(s *scene) {
				s.Add(2)
				occupy(s, 2)
				s.kill(1)
				s.down(1)
				s.remove(2)
				s.ended()
			},
			mend:   func(s *scene) { s.Restart(1); s.Kill(2) },
			leaves: "m2"},
		{name: "one of two voters is removed", options: chainmailtest.Options{Members: 3, Config: stay("m1")},
			who: "m1", why: "it is no longer needed", help: "its process may be ended",
			begin:  func(s *scene) { s.Remove(2); s.remove(1); s.ended() },
			mend:   func(s *scene) { s.Kill(1) }, // it has given up its vote before OnRemoved
			leaves: "m1"},
		{name: "copies are handed over", options: chainmailtest.Options{Types: []actor.Registered{hang}},
			who: "m3", why: "it was removed, and still has", help: "its process may be ended",
			begin: func(s *scene) {
				occupy(s, 3)
				s.remove(3)
				s.ended()
			},
			mend:   func(s *scene) { s.Kill(3) },
			leaves: "m3"},
		{name: "a member does not end", options: chainmailtest.Options{Config: stay("m3")},
			who: "m3", why: "it is no longer needed", help: "its process may be ended",
			begin:  func(s *scene) { s.remove(3); s.ended() },
			mend:   func(s *scene) { s.Kill(3) },
			leaves: "m3"},
	} {
		t.Run(x.name, func(t *testing.T) {
			now := time.Now()
			testenv.VirtualTime(t, func(t *testing.T) {
				// Raft's metrics are global. They would count through all the years until the next test with real time.
				time.Sleep(time.Until(now))
				x.test(t)
			})
		})
	}
}

// stuck is a change that stands still or takes long.
type stuck struct {
	name     string
	options  chainmailtest.Options
	begin    func(s *scene)
	who, why string // who the change waits for, and why
	help     string // part of the help; it is run if it is a command
	mend     func(s *scene)
	leaves   string // a removed member that has to be gone in the end
}

func (x *stuck) test(t *testing.T) {
	s := &scene{t: t, end: make(chan struct{})}
	o, config := x.options, x.options.Config
	o.Members = cmp.Or(o.Members, 4)
	o.Config = func(i int, c *chainmail.Config) {
		if s.config(i, c); config != nil {
			config(i, c)
		}
	}
	s.Cluster = chainmailtest.New(t, o)
	x.begin(s)
	began := time.Now()
	time.Sleep(10 * time.Second)
	for i := range s.Len() {
		go coordinator.Of(s.Node(i)).TransferLeadership() // the leader does it, unless its disk hangs, and the others refuse
	}
	time.Sleep(10 * time.Second)
	after := time.Since(began)
	var p admin.ChangeProgress
	if err := json.Unmarshal([]byte(s.do("cluster change status "+s.change+" --format json")), &p); err != nil {
		t.Fatal(err)
	}
	t.Log("\n" + s.do("cluster change status "+s.change))
	i := slices.IndexFunc(p.Waiting, func(w admin.Wait) bool { return w.Member == x.who && strings.Contains(w.Why, x.why) })
	if i < 0 {
		t.Fatalf("%v do not name %s: %s", p.Waiting, x.who, x.why)
	}
	w := p.Waiting[i]
	if max(w.For-after, after-w.For) > 5*time.Second || !strings.Contains(w.Help, x.help) {
		t.Errorf("after %s, it says %s; %q is to help", after, w, x.help)
	}
	switch {
	case x.mend != nil:
		x.mend(s)
	case strings.Contains(x.help, "apply"):
		s.do(x.help + " --yes --detach --accept replicas,voters")
	default:
		s.do(x.help)
	}
	s.ended()
	s.until(x.leaves+" is gone", func() bool {
		_, listed := coordinator.Of(s.Any()).Placement().Member(x.leaves)
		return !listed
	})
}

// inScene runs f with a cluster in virtual time. That begins at the real time, as in
// TestStuckChange.
func inScene(t *testing.T, members int, f func(*testing.T, *scene)) {
	now := time.Now()
	testenv.VirtualTime(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		f(t, &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: members})})
	})
}

// A change that replaces the running one asks about all members that will leave, not only about its own.
func TestRetargetNamesAllThatLeave(t *testing.T) {
	inScene(t, 5, func(t *testing.T, s *scene) {
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		s.remove(4)
		time.Sleep(time.Second)
		var msgs bytes.Buffer
		c := cliOver(s, &msgs, &msgs)
		code := c.run(t.Context(), strings.Fields("change apply --retarget --remove m3 --http-addr inside://localhost"))
		if code != exitUsage || !strings.Contains(msgs.String(), "Removes m3, m4 from") {
			t.Errorf("code %d\n%s", code, &msgs)
		}
	})
}

// Members that are down leave in one step. The question before the change and its status name each of them.
func TestJointStepNamesEachMember(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 7, Replicas: 5})}
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		for _, i := range []int{5, 6} {
			s.kill(i)
			s.down(i)
		}
		const apply = "change apply --remove m5 --remove m6"
		var msgs bytes.Buffer
		code := cliOver(s, &msgs, &msgs).run(t.Context(), strings.Fields(apply+" --http-addr inside://localhost"))
		if code != exitUsage || !strings.Contains(msgs.String(), "Removes m5, m6 from") {
			t.Errorf("got the code %d and %s, want a question about m5 and m6", code, &msgs)
		}
		s.do("cluster " + apply + " --yes --detach")
		if got, want := s.do("cluster change status "+s.change), "copy of the step -m5 -m6"; !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	})
}

// A removed member that has the only copies of keys is no standby. While it is down, these keys
// cannot be used.
func TestStatusOfRemovedMemberWithOnlyCopies(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.do("cluster change apply --replicas kv=1 --accept replicas --yes --detach")
		s.ended()
		s.kill(3)
		s.down(3)
		s.remove(3)
		s.ended()
		time.Sleep(time.Second) // every member learns of the end
		var msgs bytes.Buffer
		c := cliOver(s, &msgs, &msgs)
		code := c.run(t.Context(), strings.Fields("status --http-addr inside://localhost"))
		if code != exitUnhealthy || !strings.Contains(msgs.String(), "declare-lost m3") {
			t.Errorf("code %d\n%s", code, &msgs)
		}
		s.do("cluster operator declare-lost m3 --why fire --yes")
		time.Sleep(10 * time.Second)
		s.do("cluster status")
	})
}

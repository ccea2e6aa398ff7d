package integration

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// readProgress returns the rows that a reader actor has taken so far.
func (c *actorCluster) readProgress(key string) (r types.Read) {
	c.t.Helper()
	c.until(key+" can be read", func(ctx context.Context) (bool, string) {
		err := c.client.Ask(ctx, "reader", key, "look", true, nil, &r)
		return err == nil, fmt.Sprint(err)
	})
	return r
}

// checkBatches returns what is wrong with the batches of a reader, or "". The batches must follow each
// other from row 0 to the reader's offset.
func checkBatches(r types.Read) string {
	at := 0
	for _, b := range r.Batches {
		if b.From != at || b.To <= b.From {
			return fmt.Sprintf("after row %d come rows %d to %d", at, b.From, b.To)
		}
		at = b.To
	}
	if at != r.Offset {
		return fmt.Sprintf("%d rows are taken, the offset is %d", at, r.Offset)
	}
	return ""
}

func (c *cluster) explanations(typ, key string) (es []admin.Explanation) {
	c.t.Helper()
	es, err := api.Explain.At(typ, key).Call(waitContext(c.t), c.client, nil)
	c.must(err)
	return es
}

// isActive reports whether a key has an activation anywhere.
func (c *actorCluster) isActive(typ, key string) (yes bool, how string) {
	c.t.Helper()
	for _, e := range c.explanations(typ, key) {
		how += fmt.Sprintf("%s: %s; ", e.Member, e.Activation)
		yes = yes || e.Activation != ""
	}
	return yes, how
}

// The owner of several readers is killed. Their Run functions continue on other members, usually
// within a second after the owner is marked down. Each continues exactly after its committed rows.
// A reader that was told to stop stays stopped.
func TestReadersOutliveTheirOwner(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, store := range []string{chainmail.StoreMemory, chainmail.StorePebble} {
		t.Run(store, func(t *testing.T) {
			c := startActorCluster(t, 3, process.Settings{Store: store})
			_, victim := c.leader()
			var keys []string
			stopped := ""
			for i := 0; len(keys) < 12 || stopped == ""; i++ {
				key := fmt.Sprint("reader-", i)
				if c.locate("reader", key).Owner != victim.ID {
					continue
				}
				c.must(c.client.Ask(waitContext(t), "reader", key, "start", false, types.Order{Rows: 1 << 30, Batch: 7}, nil))
				if stopped == "" {
					stopped = key
					continue
				}
				keys = append(keys, key)
			}
			for _, key := range keys {
				c.until(key+" reads", func(context.Context) (bool, string) {
					r := c.readProgress(key)
					return r.Offset > 0, fmt.Sprint(r.Offset)
				})
			}
			c.must(c.client.Ask(waitContext(t), "reader", stopped, "stop", false, nil, nil))
			c.until(stopped+" has stopped", func(context.Context) (bool, string) {
				yes, how := c.isActive("reader", stopped)
				return !yes, how
			})

			c.must(victim.Kill())
			c.client.SetEndpoints(c.endpoints())
			c.awaitPlacement("its death", func(p *membership.Placement) bool { m, _ := p.Member(victim.ID); return m.Down })
			detected := time.Now()
			var took time.Duration
			for _, key := range keys {
				c.until(key+" goes on", func(context.Context) (bool, string) { return len(c.attemptedBatches(victim, key)) > 0, "" })
				at := c.attemptedBatches(victim, key)[0].at
				took = max(took, at.Sub(detected))
			}
			if testenv.CheckRealTime && took > 3*time.Second { // a busy machine takes longer than usual
				t.Errorf("the last body went on %s after its owner was taken for dead", took)
			}
			again := 0
			for _, key := range keys {
				r := c.readProgress(key)
				if what := checkBatches(r); what != "" {
					t.Errorf("%s: %s", key, what)
				}
				own := len(r.Batches) // the number of batches that the victim took
				for i, b := range r.Batches {
					if b.Member != victim.ID {
						own = i
						break
					}
				}
				first := c.attemptedBatches(victim, key)[0]
				if own == len(r.Batches) || own == 0 || first.from != r.Batches[own].From || first.from != r.Batches[own-1].To {
					t.Errorf("%s goes on at row %d; the last batch of %s is %+v", key, first.from, victim.ID, r.Batches[max(0, own-1)])
				}
				for _, line := range logLines(t, victim, " "+key+" takes") { // a batch that was under way and not committed is taken again
					if strings.HasSuffix(line, fmt.Sprintf("takes %d to %d", first.from, first.from+7)) {
						again++
					}
				}
			}
			if yes, how := c.isActive("reader", stopped); yes || len(c.attemptedBatches(victim, stopped)) > 0 {
				t.Errorf("%s was stopped in order and runs again: %s", stopped, how)
			}
			t.Logf("%d readers went on within %s of the detection, %d batches were under way and taken again",
				len(keys), took.Round(time.Millisecond), again)
		})
	}
}

// taken is a batch that a reader was about to take.
type taken struct {
	at   time.Time
	from int
}

// attemptedBatches returns the batches that the reader with a key was about to take, on all members except one.
func (c *actorCluster) attemptedBatches(but *process.Member, key string) (out []taken) {
	c.t.Helper()
	for _, m := range c.members {
		if m == but {
			continue
		}
		for _, line := range logLines(c.t, m, " "+key+" takes") {
			var ms int64
			var x taken
			var name string
			if _, err := fmt.Sscanf(line, "%d %s takes %d", &ms, &name, &x.from); err != nil {
				c.t.Fatalf("%q: %v", line, err)
			}
			x.at = time.UnixMilli(ms)
			out = append(out, x)
		}
	}
	return out
}

// rawPost posts mail under a given idempotency key, like a client that repeats a request.
func (c *actorCluster) rawPost(key, id string, m types.Mail) int {
	c.t.Helper()
	body := bytes.NewBufferString(fmt.Sprintf(`{"from":%q,"seq":%d}`, m.From, m.Seq))
	q, err := http.NewRequest("POST", "http://"+c.endpoints()[0]+api.AskActor.At("ledger", key, "post").Path(), body)
	c.must(err)
	q.Header.Set("Idempotency-Key", id)
	resp, err := http.DefaultClient.Do(q)
	c.must(err)
	resp.Body.Close()
	return resp.StatusCode
}

// All members are killed at once under load. With a store on disk, every acknowledged mail is still
// there, a repeated request is deduplicated, a reminder fires, and a Run function continues. With a
// store in memory, everything starts empty.
func TestPowerCycleOfOwnTypes(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	for _, store := range []string{chainmail.StorePebble, chainmail.StoreMemory} {
		t.Run(store, func(t *testing.T) {
			c := startActorCluster(t, 3, process.Settings{Store: store})
			l := c.mail(6, c.endpoints())
			l.awaitMails(300)
			c.must(c.client.Ask(waitContext(t), "ledger", "bell", "remind", false, 500, nil))
			c.must(c.client.Ask(waitContext(t), "reader", "r", "start", false, types.Order{Rows: 1 << 30, Batch: 5}, nil))
			c.until("it reads", func(context.Context) (bool, string) { return c.readProgress("r").Offset > 0, "" })
			if code := c.rawPost("once", "the-id", types.Mail{From: "x", Seq: 1}); code != 200 {
				t.Fatal(code)
			}
			if store == chainmail.StoreMemory {
				l.end() // from now on the mailers would ask a cluster that has lost everything
			}
			for _, m := range c.members {
				c.must(m.Signal(syscall.SIGKILL))
			}
			before := len(c.attemptedBatches(nil, "r"))
			for _, m := range c.members {
				c.must(m.Kill())
				c.must(m.Start())
			}
			c.awaitReady(c.members...)
			if store == chainmail.StoreMemory {
				if log := c.ledger(sharedKey); len(log) > 0 {
					t.Errorf("%d mails are left", len(log))
				}
				if r := c.readProgress("r"); r.Offset != 0 || len(c.attemptedBatches(nil, "r")) > before {
					t.Errorf("a reader is left at %d", r.Offset)
				}
				return
			}
			l.awaitMails(300)
			l.check()
			code := c.rawPost("once", "the-id", types.Mail{From: "x", Seq: 1})
			if code != 200 && code != http.StatusGatewayTimeout {
				t.Errorf("a request that is sent again after the power was away gives %d", code)
			}
			if log := c.ledger("once"); len(log) != 1 {
				t.Errorf("a request under one id took effect %d times", len(log))
			}
			c.until("the reminder comes", func(ctx context.Context) (bool, string) {
				n := 0
				err := c.client.Ask(ctx, "ledger", "bell", "rang", true, nil, &n)
				return err == nil && n == 1, fmt.Sprint(n, err)
			})
			c.until("the body goes on", func(context.Context) (bool, string) { return len(c.attemptedBatches(nil, "r")) > before, "" })
			if what := checkBatches(c.readProgress("r")); what != "" {
				t.Error(what)
			}
		})
	}
}

// A member that is told to leave finishes the requests that it runs. Other members answer new
// requests. If a request does not end within leave_timeout, the member names it and cancels its
// context.
func TestDrain(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	const budget = "membership {\n  down_after = \"1500ms\"\n  leave_timeout = \"4s\"\n}\n"
	t.Run("finishes", func(t *testing.T) {
		c := startActorCluster(t, 4, process.Settings{Extra: strings.Replace(budget, "4s", "2m", 1)}) // on a busy machine too
		m := c.members[3]
		key := c.ownedKey("ledger", m)
		answered := make(chan error, 1)
		member := ""
		rest := api.NewClient(httpAddrs(c.members[:3]), "", nil)
		defer rest.Close()
		go func() { answered <- rest.Ask(waitContext(t), "ledger", key, "work", false, 1000, &member) }()
		c.until("it works", func(context.Context) (bool, string) { return len(logLines(t, m, "work of "+key)) > 0, "" })
		c.must(m.Signal(syscall.SIGTERM))
		l := c.mail(4, httpAddrs(c.members[:3]))
		if err := <-answered; err != nil || member != m.ID {
			t.Errorf("what ran was answered by %q: %v", member, err)
		}
		c.awaitExit(m)
		l.awaitMails(50)
		l.check()
		if len(l.failed()) > 0 {
			t.Errorf("asks failed: %v", l.failed())
		}
		if log := c.ledger(key); len(log) != 1 {
			t.Errorf("the work was done %d times", len(log))
		}
	})
	t.Run("names what is left", func(t *testing.T) {
		c := startActorCluster(t, 4, process.Settings{Extra: budget})
		m := c.members[3]
		key := c.ownedKey("ledger", m)
		rest := api.NewClient(httpAddrs(c.members[:3]), "", nil)
		ctx, done := context.WithTimeout(context.Background(), waitTimeout)
		var asking sync.WaitGroup
		defer func() { done(); asking.Wait(); rest.Close() }()
		asking.Go(func() { t.Log("the call ends with:", rest.Ask(ctx, "ledger", key, "block", false, nil, nil)) })
		c.until("it blocks", func(context.Context) (bool, string) { return len(logLines(t, m, "block of "+key+" begins")) > 0, "" })
		began := time.Now()
		c.must(m.Signal(syscall.SIGTERM))
		err := m.Wait(waitContext(t))
		if err == nil || !strings.Contains(err.Error(), protocol.Key{Type: "ledger", Name: key}.Hashed()+" (runs block)") ||
			!strings.Contains(err.Error(), "deadline exceeded") {
			t.Errorf("it ends with %v", err)
		}
		if d := time.Since(began); testenv.CheckRealTime && (d < 3*time.Second || d > 10*time.Second) {
			t.Errorf("it went after %s, the budget is 4s", d)
		}
		if ends := logLines(t, m, "block of "+key+" ends: context canceled"); len(ends) != 1 {
			t.Errorf("the handler's context: %v", ends)
		}
	})
}

// Garbage on every port of every member does not disturb requests to a program's own actor types.
func TestGarbageBesideOwnTypes(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	c := startActorCluster(t, 3, process.Settings{})
	l := c.mail(6, c.endpoints())
	noise := bytes.Repeat([]byte{0, 1, 2, 0xff, 'G', 'E', 'T', ' ', 0x80}, 2000)
	for i := range 40 {
		for _, m := range c.members {
			for _, addr := range []string{m.Cluster, m.HTTP} {
				conn, err := net.DialTimeout("tcp", addr, time.Second)
				c.must(err)
				defer conn.Close()
				conn.Write(noise[i%9 : i%9+1+i*400])
			}
		}
	}
	l.awaitMails(600)
	l.check()
	if len(l.failed()) > 0 {
		t.Errorf("asks failed: %v", l.failed())
	}
}

// The owner of a key is suspended for longer than it takes to be detected as down, and then
// continues. Requests from before and during that time take effect once. The old owner does not
// answer reads from its outdated memory.
func TestStoppedOwnerOfOwnTypes(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	c := startActorCluster(t, 3, process.Settings{})
	_, m := c.leader()
	rest := c.endpointsBut(m)
	key := c.ownedKey("ledger", m)
	l := c.mail(6, rest)
	late := api.NewClient([]string{m.HTTP}, "", nil)
	defer late.Close()
	c.client.SetEndpoints(rest)
	posted := 0
	for round := range 3 {
		l.awaitMails(100)
		c.must(m.Signal(syscall.SIGSTOP))
		c.awaitPlacement(m.ID+" is down", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return x.Down })
		for range 3 {
			c.must(c.client.Ask(waitContext(t), "ledger", key, "post", false, types.Mail{From: "me", Seq: posted}, nil))
			posted++
		}
		// This read waits in the suspended member's socket, so it is the first request that the
		// member sees.
		got := make(chan string, 1)
		go func() {
			var log []types.Mail
			err := late.Ask(waitContext(t), "ledger", key, "read", true, nil, &log)
			got <- fmt.Sprint(len(log), " ", err)
		}()
		select {
		case <-time.After(750 * time.Millisecond): // the fault itself: it lasts half of down_after longer
		case <-t.Context().Done():
		}
		c.must(m.Signal(syscall.SIGCONT))
		if s := <-got; s != fmt.Sprint(posted, " <nil>") {
			t.Errorf("round %d: the stopped owner reads %s, %d are acknowledged", round, s, posted)
		}
		c.awaitPlacement(m.ID+" is up", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return !x.Down })
		c.awaitReady(c.members...)
	}
	l.check()
	c.t.Log(l.failed())
}

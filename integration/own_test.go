package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator/membership"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// actorCluster is a cluster whose members have the actor types of integration/internal/member.
type actorCluster struct{ *cluster }

// startActorCluster starts n members that have the actor types of integration/internal/member.
func startActorCluster(t *testing.T, n int, set process.Settings) *actorCluster {
	t.Helper()
	b, err := ownBinary()
	if err != nil {
		t.Fatal(err)
	}
	return &actorCluster{startClusterWith(t, b, n, set, nil)}
}

// mailers post numbered mails to ledgers. Each mailer posts each number to its own ledger and to a
// ledger that all share.
type mailers struct {
	c    *actorCluster
	all  []*mailer
	stop chan struct{}
	wg   sync.WaitGroup
	sent atomic.Int64
}

type mailer struct {
	send  sender
	name  string
	acked map[string][]int        // by key: the acknowledged numbers
	maybe map[string]map[int]bool // by key: the numbers with an unknown outcome
	errs  []error
}

// sharedKey is the ledger that all mailers share.
const sharedKey = "shared"

// mail starts mailers that use the HTTP API. Each knows all endpoints, and they begin with different
// ones.
func (c *actorCluster) mail(many int, endpoints []string) *mailers {
	var senders []sender
	for i := range many {
		k := i % len(endpoints)
		client := c.clientOf(append(append([]string(nil), endpoints[k:]...), endpoints[:k]...)...)
		c.t.Cleanup(client.Close)
		senders = append(senders, func(ctx context.Context, key string, m types.Mail) error {
			return client.Ask(ctx, "ledger", key, "post", false, m, nil)
		})
	}
	return c.mailWith(senders...)
}

// sender posts a mail to a ledger.
type sender func(ctx context.Context, key string, m types.Mail) error

// mailWith starts one mailer for each sender.
func (c *actorCluster) mailWith(senders ...sender) *mailers {
	l := &mailers{c: c, stop: make(chan struct{})}
	for i, send := range senders {
		m := &mailer{name: fmt.Sprint("s", i), acked: map[string][]int{}, maybe: map[string]map[int]bool{}, send: send}
		l.all = append(l.all, m)
		l.wg.Go(func() {
			for seq := 0; ; seq++ {
				select {
				case <-l.stop:
					return
				case <-time.After(time.Millisecond): // limits the rate
				}
				m.post(m.name, seq)
				m.post(sharedKey, seq)
				l.sent.Add(2)
			}
		})
	}
	c.t.Cleanup(l.end)
	return l
}

func (m *mailer) post(key string, seq int) {
	ctx, done := context.WithTimeout(context.Background(), callTimeout)
	defer done()
	err := m.send(ctx, key, types.Mail{From: m.name, Seq: seq})
	switch {
	case err == nil:
		m.acked[key] = append(m.acked[key], seq)
		return
	case errors.Is(err, rpc.ErrUnknownOutcome):
		if m.maybe[key] == nil {
			m.maybe[key] = map[int]bool{}
		}
		m.maybe[key][seq] = true
	}
	m.errs = append(m.errs, fmt.Errorf("%s %s %d: %w", time.Now().Format("15:04:05.000"), key, seq, err))
}

// awaitMails waits until the mailers have posted n more mails.
func (l *mailers) awaitMails(n int64) {
	l.c.t.Helper()
	want := l.sent.Load() + n
	l.c.until("mail goes on", func(context.Context) (bool, string) { return l.sent.Load() >= want, fmt.Sprint(l.sent.Load()) })
}

func (l *mailers) end() {
	select {
	case <-l.stop:
	default:
		close(l.stop)
	}
	l.wg.Wait()
}

// failed returns the errors that mailers have seen.
func (l *mailers) failed() (out []error) {
	for _, m := range l.all {
		out = append(out, m.errs...)
	}
	return out
}

// check stops the mailers and compares the ledgers with the answers that the mailers got. An
// acknowledged mail must be there once and in its sender's order. A refused mail must not be there.
func (l *mailers) check() {
	t := l.c.t
	t.Helper()
	l.end()
	logs := map[string][]types.Mail{sharedKey: l.c.ledger(sharedKey)}
	acked, maybe := 0, 0
	for _, m := range l.all {
		logs[m.name] = l.c.ledger(m.name)
		for _, key := range []string{m.name, sharedKey} {
			times, last := map[int]int{}, -1
			for _, x := range logs[key] {
				if x.From != m.name {
					continue
				}
				times[x.Seq]++
				if x.Seq <= last {
					t.Errorf("%s: %d of %s is logged after %d", key, x.Seq, m.name, last)
				}
				last = x.Seq
			}
			acked, maybe = acked+len(m.acked[key]), maybe+len(m.maybe[key])
			for _, seq := range m.acked[key] {
				if times[seq] != 1 {
					t.Errorf("%s: %d of %s was acknowledged and is logged %d times", key, seq, m.name, times[seq])
				}
				delete(times, seq)
			}
			for seq, n := range times {
				if !m.maybe[key][seq] || n > 1 {
					t.Errorf("%s: %d of %s is logged %d times and was not acknowledged, unknown %t", key, seq, m.name, n, m.maybe[key][seq])
				}
			}
		}
	}
	t.Logf("%d mails acknowledged, %d of unknown outcome, %d errors", acked, maybe, len(l.failed()))
}

// ledger reads a ledger from any member.
func (c *actorCluster) ledger(key string) (out []types.Mail) {
	c.t.Helper()
	c.must(c.client.Ask(waitContext(c.t), "ledger", key, "read", true, nil, &out))
	return out
}

// ownedKey returns a key of type typ that m owns.
func (c *cluster) ownedKey(typ string, m *process.Member) string {
	c.t.Helper()
	for i := range 1000 {
		if key := fmt.Sprint("key-", i); c.locate(typ, key).Owner == m.ID {
			return key
		}
	}
	c.t.Fatalf("%s owns nothing", m.ID)
	return ""
}

// Five members are restarted one after the other under load. With a store on disk they only stop
// and come back. With a store in memory they leave and join again. No caller sees an error, nothing
// is lost, and no key moves without need. Neither does a caller behind a load balancer see an error.
func TestRollingRestart(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	t.Run("in place", func(t *testing.T) {
		c := startActorCluster(t, 5, process.Settings{Store: chainmail.StorePebble})
		before := c.placement()
		c.rollingRestart(c.restart)
		after := c.placement()
		if fmt.Sprint(after.Base) != fmt.Sprint(before.Base) || len(after.History) != len(before.History) {
			t.Errorf("keys have moved: %s, then %s", &before, &after)
		}
		for _, m := range c.members {
			a, _ := before.Member(m.ID)
			if b, _ := after.Member(m.ID); a.Incarnation != b.Incarnation {
				t.Errorf("%s has another incarnation: what it held was filled again", m.ID)
			}
		}
		c.checkActivations(3, 6) // a key moves away from its owner and back; a busy machine may cause another failover
	})
	for _, program := range proxies {
		t.Run("through "+program, func(t *testing.T) {
			c := startActorCluster(t, 3, securedSettings(t, program))
			c.proxy = c.startDocumentedProxy(program)
			c.rollingRestart(c.restart)
		})
	}
	t.Run("leave and join", func(t *testing.T) {
		c := startActorCluster(t, 5, process.Settings{})
		before := c.placement()
		c.rollingRestart(func(m *process.Member) {
			c.must(m.Signal(syscall.SIGTERM))
			c.awaitExit(m)
			c.awaitPlacement(m.ID+" is unregistered", func(p *membership.Placement) bool { _, ok := p.Member(m.ID); return !ok })
			c.wipe(m)
			c.must(m.Start())
			c.client.SetEndpoints(c.endpoints())
			c.awaitPlacement("the leader has added "+m.ID, func(p *membership.Placement) bool {
				return membership.In(p.Base, m.ID) && p.Running == nil
			})
		})
		after := c.placement()
		if fmt.Sprint(after.Base) != fmt.Sprint(before.Base) || len(after.History)-len(before.History) != 10 {
			t.Errorf("each member leaves once and comes back once: %d changes, %s", len(after.History)-len(before.History), &after)
		}
		c.checkActivations(3, 6) // a key moves away from its owner and back; a busy machine may cause another failover
	})
}

// restart stops a member, and starts it again with its data.
func (c *cluster) restart(m *process.Member) {
	c.t.Helper()
	c.must(m.Signal(syscall.SIGTERM))
	c.awaitExit(m)
	c.must(m.Start())
	c.client.SetEndpoints(c.endpoints())
}

// checkActivations checks how often each ledger of the mailers was activated. Package chainmailtest checks
// the exact number that each placement requires, for more keys.
func (c *actorCluster) checkActivations(minimum, maximum int) {
	c.t.Helper()
	for _, key := range append([]string{sharedKey}, "s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7") {
		var on []string
		for _, m := range c.members {
			for range logLines(c.t, m, "ledger "+key+" is activated") {
				on = append(on, m.ID)
			}
		}
		if len(on) < minimum || len(on) > maximum {
			c.t.Errorf("ledger %s was activated %d times, not %d to %d, on %v", key, len(on), minimum, maximum, on)
		}
	}
}

// rollingRestart restarts each member in each of the given ways, while the load and the mailers run. It allows
// no error.
func (c *actorCluster) rollingRestart(restarts ...func(m *process.Member)) {
	c.t.Helper()
	c.importRows(500)
	c.startLoad()
	l := c.mail(8, c.loadEndpoints())
	l.awaitMails(200)
	for _, restart := range restarts {
		for _, m := range c.members {
			restart(m)
			c.awaitReady(c.members...)
			c.awaitLoad(200)
			l.awaitMails(100)
		}
	}
	l.check()
	for i, err := range l.failed() {
		if i < 5 {
			c.t.Errorf("an ask failed: %v", err)
		}
	}
	c.verifyLoad(false)
}

// logLines returns the lines of a member's log that contain words.
func logLines(t *testing.T, m *process.Member, words string) (out []string) {
	t.Helper()
	b, err := os.ReadFile(m.Log())
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, words) {
			out = append(out, strings.TrimSpace(line))
		}
	}
	return out
}

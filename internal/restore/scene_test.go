package restore_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

type account struct{ Balance int }

func add(_ context.Context, a *account, n int) (int, error) {
	a.Balance += n
	return a.Balance, nil
}

var (
	none     actor.None
	accounts = actor.NewType("account", actor.Options[account]{})
	balance  = actor.Query(accounts, "balance", func(_ context.Context, a *account, _ actor.None) (int, error) { return a.Balance, nil })
	deposit  = actor.Handle(accounts, "deposit", add)
	// pay sends 100 to a key.
	pay = actor.Handle(accounts, "pay", func(ctx context.Context, a *account, to string) (actor.None, error) {
		a.Balance -= 100
		return none, actor.Send(ctx, deposit, to, 100)
	})
	// closeTo deletes the account, and sends its balance to a key after an hour.
	closeTo = actor.Handle(accounts, "close", func(ctx context.Context, a *account, to string) (actor.None, error) {
		actor.Current(ctx).Delete()
		return none, actor.Send(ctx, deposit, to, a.Balance, actor.Delay(time.Hour))
	})
	// payLater pays bob after an hour, and then at the given interval.
	payLater = actor.Handle(accounts, "later", func(ctx context.Context, _ *account, every time.Duration) (actor.None, error) {
		return none, actor.Remind(ctx, "pay", actor.Now(ctx).Add(time.Hour), every, pay, "bob")
	})
	expireIn = actor.Handle(accounts, "expire", func(ctx context.Context, _ *account, d time.Duration) (actor.None, error) {
		actor.ExpireAt(ctx, actor.Now(ctx).Add(d))
		return none, nil
	})
	// payout pays 100 to a key after an hour.
	payout = workflow.New("payout", func(ctx workflow.Context, to string) (int, error) {
		workflow.Sleep(ctx, "wait", time.Hour)
		return workflow.Call(ctx, "pay", deposit, to, 100)
	}, workflow.Options{})

	everything = restore.Options{Overwrite: true}
)

// scene is a cluster of one member.
type scene struct {
	*chainmailtest.Cluster
	t       *testing.T
	ctx     context.Context
	program []actor.Registered
}

func newScene(t *testing.T, program ...actor.Registered) *scene {
	return newSceneWith(t, chainmailtest.Options{}, program...)
}

func newSceneWith(t *testing.T, o chainmailtest.Options, program ...actor.Registered) *scene {
	s := &scene{t: t, ctx: t.Context(), program: program}
	o.Members = 1
	o.Config = func(_ int, c *chainmail.Config) { c.Types = s.program }
	s.Cluster = chainmailtest.New(t, o)
	return s
}

// inBank runs f in virtual time, in a cluster with accounts and payouts.
func inBank(t *testing.T, f func(s *scene)) {
	testenv.VirtualTime(t, func(t *testing.T) { f(newScene(t, accounts, payout)) })
}

// rollOut restarts a durable cluster with a program.
func (s *scene) rollOut(program ...actor.Registered) {
	s.program = program
	s.Stop(0)
	s.Restart(0)
	s.Settle()
}

func (s *scene) ok(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *scene) messages() chainmail.Messages { return s.Any().Admin().Messages() }

func ask[Req, Resp any](s *scene, m *actor.Method[Req, Resp], key string, req Req, options ...rpc.Option) Resp {
	s.t.Helper()
	resp, err := m.Ask(s.ctx, s, key, req, options...)
	s.ok(err)
	return resp
}

// save returns a snapshot of some types, or of all. Its file is deleted, because a restore must not open it again.
func (s *scene) save(only ...string) *snapshot.Chain {
	s.t.Helper()
	self := member.Of(s.Any())
	saver, err := snapshot.NewSaver(*self.Placement(), snapshot.SaveOptions{ID: rand.Text(), Only: only})
	s.ok(err)
	running, err := self.BeginSnapshot(s.ctx)
	s.ok(err)
	var b bytes.Buffer
	_, err = saver.Save(s.ctx, member.Backups{Coordinator: self.Coordinator, Self: self}, running, &b)
	path := filepath.Join(s.t.TempDir(), "test.snap")
	s.ok(errors.Join(err, self.EndSnapshot(s.ctx, running), os.WriteFile(path, b.Bytes(), 0o600)))
	in, err := snapshot.Open(path)
	s.ok(errors.Join(err, os.Remove(path)))
	s.t.Cleanup(in.Close)
	return in
}

// saveUndelivered calls f while delivery is paused, and returns a snapshot with the messages that it has sent.
func (s *scene) saveUndelivered(f func()) *snapshot.Chain {
	s.t.Helper()
	s.ok(s.messages().Pause(s.ctx))
	f()
	in := s.save()
	s.ok(s.messages().Resume(s.ctx))
	s.Skip(0)
	return in
}

// counts has the numbers of a restore.Result that the tests compare.
type counts struct{ written, kept, expired, feeds, deadLetters, pausedRuns int }

// restore checks that a restore has the wanted result, and that its plan tells the same.
func (s *scene) restore(in *snapshot.Chain, o restore.Options, want counts) restore.Result {
	s.t.Helper()
	var r restore.Result
	for _, o.DryRun = range []bool{true, false} {
		var err error
		r, err = restore.Run(s.ctx, restoretest.On(s.Any()), in, o)
		s.ok(err)
		got := counts{r.Written, len(r.Kept), r.Expired, r.Feeds, r.DeadLetters, r.PausedRuns}
		if o.DryRun && o.Overwrite {
			got.written += got.kept
			got.kept = 0
		}
		if got != want {
			s.t.Errorf("restore with %+v: got %+v, want %+v", o, got, want)
		}
	}
	return r
}

// hookedCluster calls a function before each write, and before the end of the pause, for which keys is nil.
type hookedCluster struct {
	restore.Cluster
	before func(keys []snapshot.Key) error
}

func (c hookedCluster) Write(ctx context.Context, b restore.Batch) (restore.Restored, error) {
	if err := c.before(b.Keys); err != nil {
		return restore.Restored{}, err
	}
	return c.Cluster.Write(ctx, b)
}

func (c hookedCluster) EndPause(ctx context.Context, p restore.Pause) error {
	if err := c.before(nil); err != nil {
		return err
	}
	return c.Cluster.EndPause(ctx, p)
}

// interrupt restores all keys, but does not end the pause.
func (s *scene) interrupt(in *snapshot.Chain, o restore.Options) {
	s.t.Helper()
	_, err := restore.Run(s.ctx, hookedCluster{restoretest.On(s.Any()), func(keys []snapshot.Key) error {
		if keys == nil {
			return context.Canceled
		}
		return nil
	}}, in, o)
	if !errors.As(err, new(*restore.InterruptedError)) {
		s.t.Fatalf("got %v, want an interrupted restore", err)
	}
}

func (s *scene) wantBalance(key string, want int) {
	s.t.Helper()
	if got := ask(s, balance, key, none); got != want {
		s.t.Errorf("%s has %d, want %d", key, got, want)
	}
}

// decide passes each dead letter to the Retry or the Discard of chainmail.Messages.
func (s *scene) decide(action func(context.Context, admin.Address, string) error) {
	s.t.Helper()
	page, err := s.messages().List(s.ctx, admin.MessageQuery{Dead: true, Limit: 100})
	s.ok(err)
	for _, m := range page.Messages {
		s.ok(action(s.ctx, m.From, m.ID))
	}
	s.Skip(0)
}

// depositOnce makes or repeats n deposits of 1 with idempotency keys.
func (s *scene) depositOnce(key string, n int) {
	s.t.Helper()
	for i := range n {
		ask(s, deposit, key, 1, rpc.WithIdempotencyKey(fmt.Sprint(i)))
	}
}

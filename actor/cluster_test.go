package actor_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bubble runs a test with a cluster in virtual time.
func bubble(t *testing.T, members int, types []actor.Registered, f func(t *testing.T, c *chainmailtest.Cluster)) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) {
		f(t, chainmailtest.New(t, chainmailtest.Options{Members: members, Types: types}))
	})
}

// journal records what happens, in order.
type journal struct {
	mu   sync.Mutex
	list []string
}

func (j *journal) note(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.list = append(j.list, fmt.Sprintf(format, args...))
}

func (j *journal) len() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.list)
}

// take returns the entries since its last call, and removes them.
func (j *journal) take() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	out := j.list
	j.list = nil
	return out
}

func (j *journal) want(t *testing.T, what string, want ...string) {
	t.Helper()
	if got := j.take(); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

// within returns a context that ends after d.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

// must returns v, and panics if there is an error.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// keyOwnedBy returns a key that a member owns.
func keyOwnedBy(c *chainmailtest.Cluster, typ string, member int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint("k", i); c.Owner(typ, key) == member {
			return key
		}
	}
}

// marked reports whether a key is marked as active. It also returns the pages of the key.
func marked(t *testing.T, c *chainmailtest.Cluster, typ, key string) (bool, map[string][]byte) {
	t.Helper()
	n := c.Any()
	for _, m := range n.Admin().Members(t.Context()) {
		p, err := member.Of(n).List(t.Context(), raw.ListQuery{Type: typ, Member: m.ID, Prefix: key, Limit: 1})
		if err == nil && len(p.Items) == 1 && p.Items[0].Key == key {
			_, ok := p.Items[0].Pages["@active"]
			return ok, p.Items[0].Pages
		}
	}
	return false, nil
}

func devNode(t *testing.T, types ...actor.Registered) (context.Context, *chainmail.Node) {
	t.Helper()
	ctx, done := context.WithTimeout(context.Background(), 20*time.Second)
	t.Cleanup(done)
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: types})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return ctx, n
}

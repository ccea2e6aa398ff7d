package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Five members with many users get a new schema version, one after the other and without any
// command. No sign-up and no lookup fails, also while the idle keys are converted. The test does not
// run in parallel, because its calls must succeed within the default timeout.
func TestSchemaRollout(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	c := startActorCluster(t, 5, process.Settings{Store: chainmail.StorePebble})
	verify := startSignUps(t, c.clientOf(c.endpoints()...), testenv.Size(5000, 100_000))
	t.Setenv(types.LaterSchemaVariable, "on")
	for _, m := range c.members {
		c.must(m.Signal(syscall.SIGTERM))
		c.awaitExit(m)
		c.must(m.Start())
		c.awaitReady(m)
	}
	verify()
}

// signUps is a load of sign-ups and lookups of the type "user". User N has the mail address N.
type signUps struct {
	client  *api.Client
	created atomic.Int64
	calls   atomic.Int64
}

// startSignUps creates some users, and then starts the load. verify waits until all users have
// schema version 1, ends the load, and checks that none of its calls has failed.
func startSignUps(t *testing.T, client *api.Client, users int) (verify func()) {
	s := &signUps{client: client}
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			for n := s.created.Add(1); n <= int64(users) && !t.Failed(); n = s.created.Add(1) {
				if err := s.signUp(t.Context(), time.Minute, n, n); err != nil {
					t.Errorf("create user %d: %v", n, err)
				}
			}
		})
	}
	wg.Wait()
	t.Logf("%d users are created", users)
	ctx, stop := context.WithCancel(t.Context())
	for range 4 {
		wg.Go(func() {
			for syncx.Sleep(ctx, 20*time.Millisecond) {
				if err := s.round(context.Background(), 1+rand.Int64N(int64(users))); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	t.Cleanup(wg.Wait)
	return func() {
		began := time.Now()
		for !t.Failed() && !s.isConverted(ctx) {
			if !syncx.Sleep(ctx, 5*time.Second) || time.Since(began) > 10*time.Minute {
				t.Fatal("some users still have the earlier schema version")
			}
		}
		stop()
		wg.Wait()
		t.Logf("%d calls; all users were converted after %s", s.calls.Load(), time.Since(began).Round(time.Second))
	}
}

// round signs up a new user, tries to take the address of an old one, and looks both up.
func (s *signUps) round(ctx context.Context, old int64) error {
	n := s.created.Add(1)
	if err := s.signUp(ctx, callTimeout, n, n); err != nil {
		return fmt.Errorf("sign up user %d: %w", n, err)
	}
	if err := s.signUp(ctx, callTimeout, n, old); !errors.Is(err, rpc.ErrDuplicate) {
		return fmt.Errorf("user %d takes the address of user %d: got %w, want ErrDuplicate", n, old, err)
	}
	s.calls.Add(4)
	return errors.Join(s.lookUp(ctx, n), s.lookUp(ctx, old))
}

func (s *signUps) signUp(ctx context.Context, timeout time.Duration, user, mail int64) error {
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	return s.client.Ask(ctx, "user", fmt.Sprint(user), "sign-up", false, types.SignUp{Mail: fmt.Sprint(mail), Age: 36}, nil)
}

func (s *signUps) lookUp(ctx context.Context, user int64) error {
	ctx, done := context.WithTimeout(ctx, callTimeout)
	defer done()
	page, err := api.Find.At("user", "mail").Query(url.Values{"value": {fmt.Sprint(user)}}).Call(ctx, s.client, nil)
	if err != nil || len(page.Hits) != 1 || page.Hits[0].Name.String() != fmt.Sprint(user) {
		return fmt.Errorf("look up user %d: got %+v, %w", user, page, err)
	}
	return nil
}

// isConverted reports whether a listing has found only users of schema version 1.
func (s *signUps) isConverted(ctx context.Context) bool {
	return s.client.Each(ctx, "user", "", func(x api.Item) error {
		var state struct{ Age string }
		if x.Old || json.Unmarshal(x.Value, &state) != nil || state.Age != "36" {
			return errors.New("not converted")
		}
		return nil
	}) == nil
}

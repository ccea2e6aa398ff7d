package server

import (
	"context"
	"errors"
	"iter"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// withTypes runs f in virtual time, with three members that have the given types.
func withTypes(t *testing.T, f func(*testing.T, *scene), types ...actor.Registered) {
	testenv.VirtualTime(t, func(t *testing.T) {
		f(t, &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Types: types})})
	})
}

// words returns the output of a command, with each run of white space as one blank.
func (s *scene) words(line string) string {
	var out strings.Builder
	cliOver(onlyMember{s.Node(0)}, &out, &out).run(s.t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
	return strings.Join(strings.Fields(out.String()), " ")
}

func TestActorsGetShowsContainersPageByPage(t *testing.T) {
	type shop struct {
		Cents  int64
		Secret actor.Map[string, string] `json:"-"`
		Menu   actor.Map[string, int]
		Floors actor.Map[int, float64]
		Log    actor.List[string]
		Logo   actor.Blob
	}
	shops := actor.NewType("shop", actor.Options[shop]{})
	open := actor.Handle(shops, "open", func(_ context.Context, s *shop, _ actor.None) (actor.None, error) {
		s.Cents = math.MaxInt64
		s.Secret.Set("pin", "1234")
		for i, dish := range []string{"", "\x1b[2J", "pizza", "\xff"} {
			s.Menu.Set(dish, i)
		}
		s.Floors.Set(-1, math.Inf(1))
		s.Log.Append("trimmed", "kept")
		s.Log.PopFront()
		_, err := s.Logo.WriteAt([]byte("png"), 8192)
		return actor.None{}, err
	})
	withTypes(t, func(t *testing.T, s *scene) {
		if _, err := open.Ask(t.Context(), s.Any(), "a", actor.None{}); err != nil {
			t.Fatal(err)
		}
		menu := []string{`[] 0`, `[\x1b[2J] 1`, `[pizza] 2`, `[\xff] 3`}
		want := `FIELD VALUE Cents 9223372036854775807 Menu map of 4 entries ` + strings.Join(menu, " ") +
			` Floors map of 1 entry [-1] "+Inf" Log list of 1 entry [1] "kept"` +
			` Logo blob of 8195 bytes, in base64 by offset [8192] "cG5n"`
		if got := s.words("actors get shop a"); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		after := ""
		for i, entry := range menu {
			got := s.words("actors get shop a --field Menu --limit 1 " + after)
			after = regexp.MustCompile(`--after=\S+`).FindString(got)
			if isLast := i == len(menu)-1; !strings.Contains(got, "entries "+entry) || (after == "") != isLast {
				t.Errorf("got the page %s, want %s, and a cursor unless it is the last", got, entry)
			}
		}
		ofMenu := regexp.MustCompile(`--after=\S+`).FindString(s.words("actors get shop a --field Menu --limit 1"))
		s.expect("actors get shop a --field Floors "+ofMenu, exitFailed, `invalid "after" cursor for field Floors`)
		s.expect("kv put \xfe v", exitOK)
		s.expect("actors list kv", exitOK, `\xfe`)
		s.expect("actors get shop a --field Secret", exitFailed, "has no field")
		s.expect("actors get shop b", exitFailed, "shop/b", "no state")

		// No handler can run on such a key, but an operator can find, see and delete it.
		broken := map[string][]byte{"Cents": {0xff}, "Menu/bad": {0xff}, "Menu/good": {7}}
		if _, err := restoretest.Key(t.Context(), s.Any(), "shop", "0", broken, false); err != nil {
			t.Fatal(err)
		}
		s.expect("actors list shop", exitOK, "cannot be decoded", "9223372036854775807")
		s.expect("actors get shop 0", exitOK, `page "Cents"`, `page "Menu/bad"`, "[good]  7")
		s.expect("actors delete shop 0 --yes", exitOK)
		s.expect("actors get shop 0", exitFailed, "no state")
	}, shops)
}

func TestActorsDeleteLeavesNothing(t *testing.T) {
	type user struct {
		Email string
		Ticks int
	}
	var running, deactivated atomic.Int32
	users := actor.NewType("user", actor.Options[user]{Run: func(ctx context.Context, _ *actor.Self[user]) error {
		running.Add(1)
		defer running.Add(-1)
		<-ctx.Done()
		return ctx.Err()
	}, OnDeactivate: func(context.Context, *user, string) {
		deactivated.Add(1)
	}})
	byEmail := actor.Unique(users, "email", func(u *user) []string { return []string{u.Email} })
	feed := topic.NewFeed("users", users, topic.Options{Partitions: 1})
	tick := actor.Handle(users, "tick", func(_ context.Context, u *user, _ actor.None) (actor.None, error) {
		u.Ticks++
		return actor.None{}, nil
	})
	actor.Handle(users, "join", func(ctx context.Context, u *user, email string) (actor.None, error) {
		u.Email = email
		return actor.None{}, errors.Join(actor.Every(ctx, "timer", time.Second, tick, actor.None{}),
			actor.Remind(ctx, "reminder", actor.Now(ctx), time.Second, tick, actor.None{}))
	})
	withTypes(t, func(t *testing.T, s *scene) {
		s.expect(`actors ask user ada join "a@example.com"`, exitOK)
		s.expect("actors delete user ada", exitUsage, "user/ada", "--yes")
		s.expect("actors delete user.unique email/a@example.com --yes", exitFailed, "claim")
		s.expect("actors delete user ada --yes", exitOK, "deleted user/ada")
		time.Sleep(5 * time.Second) // a timer or a reminder would create the key again
		for _, typ := range []string{"user", "user.unique"} {
			if page, err := member.Of(s.Any()).List(t.Context(),
				raw.ListQuery{Type: typ}); err != nil || len(page.Items) > 0 {
				t.Errorf("got the keys %v of %s, %v, want none", page.Items, typ, err)
			}
		}
		if _, err := byEmail.Get(t.Context(), s.Any(), "a@example.com"); !errors.Is(err, rpc.ErrNotFound) {
			t.Errorf("got %v from the index, want not found", err)
		}
		if running.Load() != 0 || deactivated.Load() != 0 {
			t.Errorf("got %d Run functions and %d calls of OnDeactivate, want none", running.Load(), deactivated.Load())
		}
		next, stop := iter.Pull2(feed.ReadBackward(t.Context(), s.Any(), nil))
		if e, err, _ := next(); err != nil || !e.Value.Deleted {
			t.Errorf("got the last change %+v, %v, want the delete", e, err)
		}
		stop()
		s.expect("actors delete users 0 --yes", exitFailed, "topic")
		s.expect("events", exitOK, "an operator has deleted the key user/#")
		s.expect("actors delete user ada --yes", exitFailed, "no state")
		s.expect(`actors ask user bob join "a@example.com"`, exitOK)

		s.expect("counter add c 7", exitOK)
		s.expect("actors get counter c --field x", exitFailed, "no fields")
		s.expect("actors get counter c", exitOK, `{"sum":7}`)
		s.expect("actors delete counter c --yes", exitOK)
		s.expect("counter add c", exitOK, "1\n")
	}, users, feed)
}

func TestActorsGetAndDeleteRespectRuns(t *testing.T) {
	type login struct {
		Password string `cbor:"p" json:"-"`
	}
	w := workflow.New("nap", func(ctx workflow.Context, _ actor.None) (actor.None, error) {
		workflow.Step(ctx, "log in", func(context.Context) (login, error) { return login{"hunter2"}, nil })
		workflow.Sleep(ctx, "sleep", time.Hour)
		return actor.None{}, nil
	}, workflow.Options{})
	withTypes(t, func(t *testing.T, s *scene) {
		s.expect("workflow start nap a", exitOK)
		s.until("the run sleeps", func() bool { return strings.Contains(s.do("cluster workflow list"), "sleeps") })
		if got := s.do("cluster actors get nap a"); strings.Contains(got, "hunter2") {
			t.Errorf("got %s, want no hidden field", got)
		}
		s.expect("actors delete nap a --yes", exitFailed, "terminate it first")

		// A run with a step that cannot be decoded cannot be terminated, so it may be deleted.
		backup, err := member.Of(s.Any()).List(t.Context(), raw.ListQuery{Type: "nap", Backup: true})
		if err != nil {
			t.Fatal(err)
		}
		backup.Items[0].Pages["@hidden:steps/sleep"] = []byte{0xff}
		if _, err := restoretest.Key(t.Context(), s.Any(), "nap", "broken", backup.Items[0].Pages,
			false); err != nil {
			t.Fatal(err)
		}
		s.expect("workflow list --by-id", exitOK, "broken", "cannot decode")
		s.expect("actors delete nap broken --yes", exitOK)

		s.expect("workflow terminate nap a", exitOK)
		s.expect("actors delete nap a --yes", exitOK)
		if got := strings.Fields(s.do("cluster workflow list")); slices.Contains(got, "nap") {
			t.Errorf("got the list %q, want no run", got)
		}

		// A run that cannot be decoded cannot be indexed either.
		if _, err := restoretest.Key(t.Context(), s.Any(), "nap", "bad", map[string][]byte{"Run": {0xff}},
			false); err != nil {
			t.Fatal(err)
		}
		s.expect("workflow list", exitOK)
		s.expect("index status", exitOK, "3 copies have failed")
		s.expect("workflow list --by-id", exitOK, "bad", "cannot decode")
		s.expect("workflow resume nap --status paused", exitOK)
		s.expect("actors delete nap bad --yes", exitOK)
		s.expect("workflow start nap \xff", exitOK)
		s.expect("workflow list", exitOK, `\xff`)
		s.expect("workflow resume nap --status running,waiting", exitOK, "1 run was")
	}, w)
}

func TestDeadLetterShowsItsMessage(t *testing.T) {
	type payment struct {
		Cents int
		Card  string `cbor:"c" json:"-"`
	}
	banks := actor.NewType("bank", actor.Options[struct{}]{})
	refuse := actor.Handle(banks, "refuse", func(context.Context, *struct{}, payment) (actor.None, error) {
		return actor.None{}, rpc.ErrRejected
	}, actor.Private)
	actor.Handle(banks, "pay", func(ctx context.Context, _ *struct{}, cents int) (actor.None, error) {
		return actor.None{}, actor.Send(ctx, refuse, "b", payment{cents, "4111"})
	})
	withTypes(t, func(t *testing.T, s *scene) {
		s.expect("actors ask bank a pay 250", exitOK)
		s.until("the message has failed", func() bool { return strings.Contains(s.do("cluster messages list --dead"), "refuse") })
		s.expect("messages list --dead", exitOK, `{"Cents":250}`)
		s.expect("messages list bank a --dead --format ndjson", exitOK, `"body":{"Cents":250}}`)
	}, banks)
}

func TestActorsGetWarnsIfMigrateFails(t *testing.T) {
	type account struct{ Balance int }
	accounts := actor.NewType("account", actor.Options[account]{SchemaVersion: 1,
		Migrate: func(*actor.PreviousState, *account) error { return errors.New("no exchange rate") }})
	withTypes(t, func(t *testing.T, s *scene) {
		if _, err := restoretest.Key(t.Context(), s.Any(), "account", "a", map[string][]byte{"Cents": {7}},
			false); err != nil {
			t.Fatal(err)
		}
		s.expect("actors get account a", exitOK, "Warning:", "no exchange rate")
	}, accounts)
}

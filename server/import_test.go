package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// patron is a state with a field of each kind.
type patron struct {
	Mail    string
	Age     int8
	Score   float64
	Joined  time.Time
	Nick    *string
	Hash    string `json:"-"`
	Phones  actor.Map[string, int]
	Visits  actor.List[string]
	Photo   actor.Blob
	History actor.Log[any]
}

// patrons is a type with that state, a TTL, and indexes.
type patrons struct {
	*actor.Type[patron]
	byMail *actor.UniqueIndex[patron, string]
	do     *actor.Method[actor.None, actor.None]
	next   func(context.Context, *patron) error // what do runs
}

func newPatrons() *patrons {
	c := &patrons{Type: actor.NewType("patron", actor.Options[patron]{TTL: time.Hour})}
	c.byMail = actor.Unique(c.Type, "mail", func(s *patron) []string { return []string{s.Mail} })
	actor.Index(c.Type, "count", func(s *patron) []uint64 { return []uint64{s.History.Next()} })
	c.do = actor.Handle(c.Type, "do", func(ctx context.Context, s *patron, _ actor.None) (actor.None, error) {
		return actor.None{}, c.next(ctx, s)
	})
	return c
}

func (c *patrons) try(s *scene, key string, f func(context.Context, *patron) error) error {
	c.next = f
	_, err := c.do.Ask(s.t.Context(), s.Any(), key, actor.None{})
	return err
}

func (c *patrons) run(s *scene, key string, f func(context.Context, *patron) error) {
	s.t.Helper()
	if err := c.try(s, key, f); err != nil {
		s.t.Fatal(err)
	}
}

// appendEntries appends count entries of 20 KB to the log of a key.
func (c *patrons) appendEntries(s *scene, key string, count int) {
	for range count / 10 {
		c.run(s, key, func(ctx context.Context, x *patron) (err error) {
			for range 10 {
				_, appendErr := x.History.Append(ctx, "k", fmt.Sprintf("%020000d", x.History.Next()))
				err = errors.Join(err, appendErr)
			}
			return err
		})
		time.Sleep(time.Millisecond) // for the segment
	}
}

// another returns a second cluster, which has one member.
func (s *scene) another(types ...actor.Registered) *scene {
	return &scene{t: s.t, Cluster: chainmailtest.New(s.t, chainmailtest.Options{Members: 1, Types: types})}
}

// file returns the path of a new file with the given lines.
func (s *scene) file(name string, lines ...string) string {
	path := filepath.Join(s.t.TempDir(), name)
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

func (s *scene) export(flags string) string {
	s.t.Helper()
	return s.do("cluster actors export " + flags)
}

func TestExportImportExportGivesEqualBytes(t *testing.T) {
	c := newPatrons()
	feed := topic.NewFeed("patrons", c.Type, topic.Options{Partitions: 1})
	withTypes(t, func(t *testing.T, from *scene) {
		var token uint64
		oslo, _ := time.LoadLocation("Europe/Oslo")
		c.run(from, "ada", func(ctx context.Context, x *patron) error {
			*x = patron{Mail: "=ada@example.com", Age: -3, Score: math.Inf(1), Joined: time.Now().In(oslo), Nick: new(""), Hash: "secret"}
			x.Phones.Set("a,\"b\"\r\n", 1)
			x.Visits.Append("trimmed", "kept")
			x.Visits.PopFront()
			x.Photo.WriteAt([]byte("png"), 5000)
			for _, v := range []any{"trimmed", "redacted", int8(3), "plain"} {
				x.History.Append(ctx, "\xff", v)
			}
			x.History.Trim(1)
			for range 3 { // they are now ahead of the clock
				token = actor.Current(ctx).NextToken()
			}
			actor.ExpireAt(ctx, time.Now().Add(2*time.Hour))
			return x.History.Redact(1)
		})
		c.run(from, "zero\xff", func(context.Context, *patron) error { return nil })
		for _, format := range []string{"", " --csv"} {
			want, to := from.export("patron"+format), from.another(c, feed)
			to.expect("actors import patron "+to.file("patrons", want)+format, exitOK, "2 rows and 3 entries of logs")
			if got := to.export("patron" + format); got != want {
				t.Errorf("got\n%s\nwant\n%s", got, want)
			}
			got, err := c.byMail.Get(t.Context(), to.Any(), "=ada@example.com")
			if err != nil || got.State.Hash != "secret" || got.State.Joined.Location().String() != "Europe/Oslo" {
				t.Errorf("got %+v, %v from the index, want the whole state", got, err)
			}
			to.expect("index find patron count 4", exitOK, "ada")
			to.expect("topic read patrons --limit 1", exitOK)
			err = c.try(to, "eve", func(_ context.Context, x *patron) error { x.Mail = "=ada@example.com"; return nil })
			if !errors.Is(err, rpc.ErrDuplicate) {
				t.Errorf("got %v for an imported unique value, want a duplicate", err)
			}
			c.run(to, "ada", func(ctx context.Context, _ *patron) error {
				if got := actor.Current(ctx).LastToken(); got != token {
					t.Errorf("got the fencing token %d, want %d", got, token)
				}
				return nil
			})
			to.Skip(90 * time.Minute)
			to.expect("actors export patron", exitOK, "1 key and 3 entries")
			c.run(to, "ada", func(ctx context.Context, x *patron) error { _, err := x.History.Append(ctx, "", 1); return err })
			to.Skip(31 * time.Minute)
			to.expect("actors export patron", exitOK, "0 keys")
		}
	}, c, feed)
}

func TestImportKeepsExpiriesAndReminders(t *testing.T) {
	withTypes(t, func(t *testing.T, from *scene) {
		from.do("cluster kv put session ada --ttl 2m")
		from.do("cluster kv put short x --ttl 1s")
		from.do("cluster counter add visits 5")
		from.do(`cluster actors ask cron job set {"expression":"@hourly","type":"counter","key":"ticks","method":"add","body":"AAAAAAAAAAE="}`)
		values, counters, jobs := from.do("cluster kv export"), from.export("counter --csv"), from.export("cron")
		time.Sleep(time.Second)
		to := from.another(cron.Type)
		to.expect("kv import "+to.file("kv", values), exitOK, "1 row in", "1 key has expired")
		to.expect("actors import counter "+to.file("counters.csv", counters), exitOK, "1 row")
		to.expect("actors import cron "+to.file("jobs", jobs), exitOK, "1 row")
		if got, want := to.do("cluster kv export"), from.do("cluster kv export"); got != want || !strings.Contains(got, `"expires"`) {
			t.Errorf("got %s, want %s with an expiry", got, want)
		}
		to.Skip(time.Hour)
		to.expect("kv get session", exitFailed, "not-found")
		to.expect("actors export counter", exitOK, `{"key":"ticks","state":{"sum":1}}`, `{"key":"visits","state":{"sum":5}}`)
	}, cron.Type)
}

func TestImportCommitsEachRowOnce(t *testing.T) {
	type user struct{ City string }
	users := actor.NewType("user", actor.Options[user]{})
	actor.Index(users, "city", func(u *user) []string { return []string{u.City} })
	withTypes(t, func(t *testing.T, s *scene) {
		s.do("cluster kv put k v")
		s.expect("actors import user --key id "+s.file("users", "id;city", "1;Oslo", "2;Rome", "3;Oslo"), exitOK, "3 rows")
		s.expect("index find user city Oslo --count", exitOK, "2")
		s.Skip(time.Minute)
		var writes []uint64
		for _, typ := range []string{"kv", "user"} {
			page, err := member.Of(s.Any()).List(t.Context(), raw.ListQuery{Type: typ, Limit: 10})
			if err != nil {
				t.Fatal(err)
			}
			for _, it := range page.Items {
				stamp, _ := kinds.ParseStamp(it.Stamp)
				writes = append(writes, stamp.Seq)
			}
		}
		if put := writes[0]; fmt.Sprint(writes) != fmt.Sprint([]uint64{put, put, put, put}) {
			t.Errorf("got the sequence numbers %v, want that of one put for each row", writes)
		}
	}, users)
}

// If an index lagged by a commit, a member that starts could take its own program for a different one.
func TestImportIndexesALogInTheSameCommit(t *testing.T) {
	type room struct{ Lines actor.Log[string] }
	plain, indexed := actor.NewType("plain", actor.Options[room]{}), actor.NewType("indexed", actor.Options[room]{})
	actor.Index(indexed, "count", func(r *room) []uint64 { return []uint64{r.Lines.Next()} })
	withTypes(t, func(t *testing.T, s *scene) {
		file := s.file("f", `{"key":"a","state":{},"logs":{"Lines":{"first":0,"next":1}}}`,
			`{"key":"a","log":"Lines","entry":{"offset":0,"value":"hello"}}`)
		commits := func(typ string) uint64 {
			s.expect("actors import "+typ+" "+file, exitOK, "1 row and 1 entry")
			page, err := member.Of(s.Any()).List(t.Context(), raw.ListQuery{Type: typ, Limit: 1})
			if err != nil {
				t.Fatal(err)
			}
			stamp, _ := kinds.ParseStamp(page.Items[0].Stamp)
			return stamp.Seq
		}
		if got, want := commits("indexed"), commits("plain"); got != want {
			t.Errorf("got %d commits with an index, want %d as without", got, want)
		}
		s.expect("index find indexed count 1", exitOK, `"next":1`)
	}, plain, indexed)
}

func TestFileWithAnErrorStoresNoState(t *testing.T) {
	c := newPatrons()
	flow := workflow.New("flow", func(workflow.Context, int) (int, error) { return 0, nil }, workflow.Options{})
	withTypes(t, func(t *testing.T, s *scene) {
		c.run(s, "old", func(_ context.Context, x *patron) error { x.Mail = "taken"; return nil })
		want := s.export("patron")
		const good, announcing = `{"key":"a","state":{"Mail":"a"}}`, `{"key":"b","state":{},"logs":{"History":{"first":1,"next":2}}}` + "\n"
		for line, says := range map[string]string{
			`{"key":"b","state":{"Age":300}}`:                              "f:2: field Age: a number 300 does not fit",
			`{"key":"b","state":{"Phones":{"x":"1"}}}`:                     `f:2: field Phones: entry "x"`,
			`{"key":"b","state":{"age":1}}`:                                `f:2: type patron has no field "age"`,
			`{"key":"b","Age":1}`:                                          `f:2: unknown field "Age"`,
			`{"key":"b"}`:                                                  `f:2: the line has neither "state"`,
			`{"key":"b","state":[]}`:                                       `f:2: "state" must be an object`,
			`{"key":"b","schema":1,"state":{}}`:                            "f:2: it has schema version 1",
			`{"key":"b","state":{},"first":{"Age":1}}`:                     `f:2: "first" names "Age"`,
			`{"key":"b","state":{},"raw":{"@token":"AAEB"}}`:               `f:2: "raw" contains no valid pages`,
			`{"key":"b","state":{},"raw":{"Hash":"AAH/"}}`:                 `cannot decode page "Hash"`,
			`{"key":"a","state":{}}`:                                       `f:2: key "a" is already in line 1`,
			`{"key":"b","state":{"Mail":"a"}}`:                             "f:2: line 1 has the same value in the unique index mail",
			`{"key":"b","state":{"Mail":"taken"}}`:                         "f:2: another key of the cluster has its value",
			fmt.Sprintf(`{"key":"b","state":{"Mail":"%0500d"}}`, 0):        "f:2: patron/b would have a value of more than",
			fmt.Sprintf(`{"key":"b","state":{"Phones":{"%02000d":1}}}`, 0): "f:2: a page of patron/b has a name of",
			announcing: "f:2: the entries 1 to 1 of log \"History\" do not follow",
			announcing + `{"key":"b","log":"History","entry":{"offset":2}}`:    "f:3: the entry has offset 2, but 1 comes next",
			announcing + `{"key":"b","log":"History","entry":{"offset":1}}`:    "f:3: entry 1 of log History: it has no value",
			`{"key":"a","log":"History","entry":{"offset":0,"redacted":true}}`: "f:2: entry 0 of log \"History\" is not announced",
		} {
			s.expect("actors import patron "+s.file("f", good, line), exitUsage, says, "nothing was stored")
		}
		const entry = `{"key":"b","log":"History","entry":{"offset":1,"value":`
		s.expect("actors import patron "+s.file("f", announcing+entry+"1}}", announcing+entry+"2}}"), exitUsage,
			`f:3: key "b" is already in line 1`)
		s.expect("actors import patron --key id "+s.file("f", "id,age", "a,1", "b,300", "c,-300"), exitUsage, "f:3: field Age", "f:4: field Age")
		s.expect("actors import patron --dry-run "+s.file("f", good), exitOK, "contains no errors")
		s.expect("actors import patron "+s.file("f", `{"key":"old","state":{"Mail":"b"}}`), exitOK, "0 rows", "1 key exists")
		if got := s.export("patron"); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
		for typ, says := range map[string]string{"flow": "only a snapshot", "patron.unique": "unique values", "nobody": "unknown"} {
			s.expect("actors import "+typ+" "+s.file("f", good), exitFailed, says)
			s.expect("actors export "+typ, exitFailed, says)
		}
	}, c, flow)
}

func TestOverwriteReplacesTheWholeActor(t *testing.T) {
	type job struct{ Mail, Note string }
	var runs, deactivations atomic.Int32
	jobs := actor.NewType("job", actor.Options[job]{Run: func(ctx context.Context, _ *actor.Self[job]) error {
		runs.Add(1)
		defer runs.Add(-1)
		<-ctx.Done()
		return ctx.Err()
	}, OnDeactivate: func(context.Context, *job, string) { deactivations.Add(1) }})
	actor.Unique(jobs, "mail", func(j *job) []string { return []string{j.Mail} })
	tick := actor.Handle(jobs, "tick", func(_ context.Context, j *job, _ actor.None) (actor.None, error) {
		j.Note = "ticked"
		return actor.None{}, nil
	})
	actor.Handle(jobs, "start", func(ctx context.Context, j *job, mail string) (actor.None, error) {
		*j = job{mail, "started"}
		return actor.None{}, errors.Join(actor.Every(ctx, "timer", time.Second, tick, actor.None{}),
			actor.Remind(ctx, "reminder", actor.Now(ctx), time.Second, tick, actor.None{}))
	})
	withTypes(t, func(t *testing.T, s *scene) {
		s.do(`cluster actors ask job a start "old"`)
		s.expect("actors import job --overwrite "+s.file("f", `{"key":"a","state":{"Mail":"new"}}`), exitOK, "1 row")
		s.expect("actors import job "+s.file("f", `{"key":"b","state":{"Mail":"old"}}`), exitOK, "1 row")
		s.expect("actors import job "+s.file("f", `{"key":"b","state":{}}`), exitOK, "1 key exists") // it comes before the sweep
		time.Sleep(10 * time.Second)
		s.expect("actors export job", exitOK, `{"key":"a","schema":0,"state":{"Mail":"new","Note":""}}`)
		if runs.Load() != 2 || deactivations.Load() != 0 {
			t.Errorf("got %d Run functions and %d calls of OnDeactivate, want 2 and none", runs.Load(), deactivations.Load())
		}
	}, jobs)
}

func TestOverwriteKeepsMessagesAndOutcomes(t *testing.T) {
	type purse struct{ Cents int }
	purses := actor.NewType("purse", actor.Options[purse]{})
	add := actor.Handle(purses, "add", func(_ context.Context, p *purse, cents int) (int, error) {
		p.Cents += cents
		return p.Cents, nil
	})
	pay := actor.Handle(purses, "pay", func(ctx context.Context, p *purse, cents int) (int, error) {
		p.Cents -= cents
		return p.Cents, actor.Send(ctx, add, "payee", cents, actor.Delay(time.Minute))
	})
	withTypes(t, func(t *testing.T, s *scene) {
		payOnce := func() {
			if got, err := pay.Ask(t.Context(), s.Any(), "payer", 5, rpc.WithIdempotencyKey("once")); got != -5 || err != nil {
				t.Errorf("got %d, %v, want -5", got, err)
			}
		}
		payOnce()
		s.expect("actors import purse --overwrite "+s.file("f", `{"key":"payer","state":{"Cents":70}}`), exitOK, "1 row")
		payOnce()
		s.Skip(2 * time.Minute)
		s.expect("actors export purse --csv", exitOK, "payee,,0,,5\npayer,,0,,70\n")
	}, purses)
}

func TestImportAndExportAcrossASchemaRollout(t *testing.T) {
	type euros struct{ Euros int }
	type cents struct{ Cents int }
	before := actor.NewType("price", actor.Options[euros]{})
	after := actor.NewType("price", actor.Options[cents]{SchemaVersion: 1, Migrate: func(old *actor.PreviousState, c *cents) error {
		var e euros
		err := old.Read(&e)
		c.Cents = e.Euros * 100
		return err
	}})
	testenv.VirtualTime(t, func(t *testing.T) {
		programs := []actor.Registered{before, before, before}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{
			Config: func(i int, c *chainmail.Config) { c.Types = []actor.Registered{programs[i]} }})}
		upgrade := func(i int) {
			s.Stop(i)
			programs[i] = after
			s.Restart(i)
			s.Settle()
		}
		upgrade(0)
		old := s.file("old", `{"key":"a","schema":0,"state":{"Euros":2}}`)
		if code := cliOver(onlyMember{s.Node(1)}, t.Output(), t.Output()).run(t.Context(),
			strings.Fields("actors import price --http-addr inside://localhost "+old)); code != exitOK {
			t.Fatalf("got code %d from a member with the old program, want success", code)
		}
		// The old program must be able to return, so nothing may be stored in the new version yet.
		if got := s.words("actors import price " + s.file("new", `{"key":"b","state":{"Cents":1}}`)); !strings.Contains(got, "schema version 1") {
			t.Errorf("got %q from the canary, want a refusal", got)
		}
		const want = `{"key":"a","schema":1,"state":{"Cents":200}}`
		if got := s.words("actors export price"); got != want+" 1 key" {
			t.Errorf("got %s from the canary, want %s", got, want)
		}
		upgrade(1)
		upgrade(2)
		s.expect("actors import price "+old, exitUsage, "it has schema version 0")
		s.expect("actors export price", exitOK, want, "1 key")
	})
}

// faultyRequests passes requests to a cluster, unless fault returns an error for their number.
type faultyRequests struct {
	*scene
	count atomic.Int32
	fault func(n int32) error
}

func (f *faultyRequests) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := f.fault(f.count.Add(1)); err != nil {
		return nil, err
	}
	return f.scene.RoundTrip(r)
}

func (s *scene) runWithFaults(line string, fault func(n int32) error) (code int, requests int32) {
	f := &faultyRequests{scene: s, fault: fault}
	code = cliOver(f, io.Discard, s.t.Output()).run(s.t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
	return code, f.count.Load()
}

var errRefused = &net.OpError{Op: "dial", Err: errors.New("connection refused")}

func TestLargeLogIsStreamedAndItsImportResumes(t *testing.T) {
	testenv.SkipIfShort(t)
	c := newPatrons()
	withTypes(t, func(t *testing.T, from *scene) {
		c.appendEntries(from, "room", 120) // more than a page of the export, and than a batch
		want, to := from.export("patron"), from.another(c)
		line := "actors import patron " + to.file("f", want)
		_, checks := to.runWithFaults(line+" --dry-run", func(int32) error { return nil })
		code, _ := to.runWithFaults(line+" --timeout 1s", func(n int32) error {
			if n > checks+2 {
				return errRefused
			}
			return nil
		})
		err := c.try(to, "room", func(ctx context.Context, x *patron) error { _, err := x.History.Append(ctx, "", 1); return err })
		if code != exitFailed || !errors.Is(err, rpc.ErrUnavailable) {
			t.Fatalf("got code %d, and %v from an append, want an unfinished log", code, err)
		}
		to.expect("actors import patron "+to.file("g", `{"key":"room","state":{}}`), exitFailed, "unfinished log", "remove that cause")
		for _, flags := range []string{"", "", " --overwrite"} {
			to.expect(line+flags, exitOK)
			if got := to.export("patron"); got != want {
				t.Errorf("%q: got %d bytes, which differ from the %d of the first export", flags, len(got), len(want))
			}
		}
		to.expect("actors import patron --overwrite "+to.file("g", `{"key":"room","state":{}}`), exitOK)
		to.Skip(time.Minute)
		if page, err := member.Of(to.Any()).List(t.Context(), raw.ListQuery{Type: "patron@log"}); err != nil || len(page.Items) > 0 {
			t.Errorf("got %d segments of the replaced log, %v, want none", len(page.Items), err)
		}

		code, _ = from.runWithFaults("actors export patron", func(n int32) error {
			if n == 2 {
				c.run(from, "room", func(_ context.Context, x *patron) error { x.History.Trim(119); return nil })
			}
			return nil
		})
		if code != exitFailed {
			t.Errorf("got code %d for an export that a trim has overtaken, want a failure", code)
		}
	}, c)
}

// The state has grown after the entries had moved to segments.
func TestLogOfAFullStateIsImported(t *testing.T) {
	const limit = 64 << 10
	c := newPatrons()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{c},
			Config: func(_ int, c *chainmail.Config) { c.Limits.State = limit }})}
		grow := func(_ context.Context, x *patron) error { x.Hash += "0123456789"; return nil }
		for key, size := range map[string]int{"large": 20_000, "small": 1000} {
			for range 40_000 / size {
				c.run(s, key, func(ctx context.Context, x *patron) error {
					_, err := x.History.Append(ctx, "", strings.Repeat("x", size))
					return err
				})
				time.Sleep(time.Millisecond) // for the segment
			}
			for step := limit / 2; step >= 256; step /= 2 {
				c.try(s, key, func(_ context.Context, x *patron) error { x.Hash += strings.Repeat("x", step); return nil })
			}
			c.run(s, key, func(_ context.Context, x *patron) error { x.Hash = x.Hash[500:]; return nil })
		}
		want := s.export("patron")
		s.expect("actors import patron --overwrite "+s.file("f", want), exitOK, "2 rows and 42 entries")
		if got := s.export("patron"); got != want {
			t.Errorf("got %d bytes, which differ from the %d of the first export", len(got), len(want))
		}
		s.Skip(time.Second)
		c.run(s, "large", grow) // the entries have left the state
		c.run(s, "small", grow)
	})
}

// losingAnswer passes requests to a cluster, and loses the answer to the first that stores rows.
type losingAnswer struct {
	*scene
	count atomic.Int32
}

func (l *losingAnswer) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.scene.RoundTrip(r)
	if err == nil && r.Method == http.MethodPost && l.count.Add(1) == 2 { // the first only checks them
		return nil, errors.Join(io.ErrUnexpectedEOF, resp.Body.Close())
	}
	return resp, err
}

func TestRetriedImportCountsAllEntries(t *testing.T) {
	c := newPatrons()
	withTypes(t, func(t *testing.T, from *scene) {
		c.appendEntries(from, "room", 10)
		c.appendEntries(from, "kept", 10)
		file, to := from.export("patron"), from.another(c)
		c.appendEntries(to, "kept", 10)
		lossy := &losingAnswer{scene: to}
		to.beginOver(t.Context(), lossy, "actors import patron "+to.file("f", file))(exitOK, "1 row and 10 entries", "1 key exists")
		if got := lossy.count.Load(); got != 3 {
			t.Errorf("got %d requests, want a check and two attempts", got)
		}
	}, c)
}

func TestImportWaitsForMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &scene{t: t}
		s.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: s.config})
		line := "actors import counter --overwrite " + s.file("f", `{"key":"a","state":{"sum":1}}`)
		restarted := time.Now().Add(20 * time.Second)
		code, _ := s.runWithFaults(line, func(n int32) error {
			if n > 2 && time.Now().Before(restarted) { // after the columns and the check
				return errRefused
			}
			return nil
		})
		if code != exitOK {
			t.Errorf("got code %d after a restart, want success", code)
		}

		s.short.Store("m0", true)
		time.Sleep(5 * time.Second)
		s.expect("counter add a", exitFailed, "overloaded")
		time.AfterFunc(time.Minute, func() { s.short.Delete("m0") }) // longer than keys recognize a repeat
		s.expect(line, exitOK, "1 row")
	})
}

// guestRows returns the export of keys that have a unique value and one entry of a log.
func guestRows(prefix string, count int) string {
	const rows = `{"key":"KEY","schema":0,"state":{"Mail":"KEY"},"logs":{"Notes":{"first":0,"next":1}}}
{"key":"KEY","log":"Notes","entry":{"key":"","offset":0,"time":"2000-01-01T00:00:00Z","value":"KEY"}}
`
	var all strings.Builder
	for i := range count {
		all.WriteString(strings.ReplaceAll(rows, "KEY", fmt.Sprintf("%s%03d", prefix, i)))
	}
	return all.String()
}

// All members are replaced. One is killed during an import, an export and the erasure of its key.
func TestImportExportAndErasureOutlastAChange(t *testing.T) {
	testenv.SkipIfShort(t)
	type guest struct {
		Mail  string
		Notes actor.Log[string]
	}
	guests := actor.NewType("guest", actor.Options[guest]{})
	byMail := actor.Unique(guests, "mail", func(g *guest) []string { return []string{g.Mail} })
	feed := topic.NewFeed("guests", guests, topic.Options{Partitions: 1})
	const count, latency = 70, 10 * time.Millisecond
	old, added := guestRows("old", 5), guestRows("new", count)
	testenv.VirtualTime(t, func(t *testing.T) {
		o := chainmailtest.Options{Types: []actor.Registered{guests, feed}, Latency: latency}
		s, ctx := &scene{t: t, Cluster: chainmailtest.New(t, o)}, t.Context()
		s.do("cluster actors import guest " + s.file("old", old+guestRows("gone", 1)))
		owner := s.Owner("guest", "gone000")
		s.Standby(3)
		mayStore := make(chan struct{})
		held := &faultyRequests{scene: s, fault: func(n int32) error {
			if n > 1 { // the first request only checks the file
				<-mayStore
			}
			return nil
		}}
		expectImport := s.beginOver(ctx, held, "actors import guest --overwrite "+s.file("new", added))
		s.until("the file is checked", func() bool { return held.count.Load() > 1 })
		s.do("cluster change apply --members m3,m4,m5 --yes --detach")
		placement := func() *membership.Placement { return coordinator.Of(s.Any()).Placement() }
		s.until("quorums need both rings", func() bool { return placement().Stage == membership.StageSwitch })
		close(mayStore)
		s.do("cluster actors erase guest gone000 --yes --detach")
		time.AfterFunc(latency, func() { s.Kill(owner) }) // less than one round trip
		s.until("the change ends", func() bool {
			if got := s.export("guest --prefix old"); got != old {
				t.Fatalf("got the export\n%s\nwant\n%s", got, old)
			}
			return placement().Running == nil
		})
		expectImport(exitOK, fmt.Sprint(count, " rows and ", count, " entries"))
		s.Kill(0, 1, 2)
		s.Skip(0)
		s.until("the erasure is complete", func() bool {
			waitsFor, err := member.Of(s.Any()).Host.ErasureWaitsFor(ctx, protocol.Key{Type: "guest", Name: "gone000"})
			return waitsFor == "" && err == nil
		})

		if got := s.export("guest"); got != added+old {
			t.Errorf("got the export\n%s\nwant\n%s", got, added+old)
		}
		if got, err := byMail.Get(ctx, s, "new069"); err != nil || got.Key != "new069" {
			t.Errorf("got %+v, %v from the index, want new069", got, err)
		}
		events := map[string]int{} // by the first letters of the state's mail
		for e, err := range feed.ReadBackward(ctx, s, nil) {
			switch {
			case err != nil:
				t.Fatal(err)
			case e.Value.State == nil:
				events["none of "+e.Key]++
			default:
				events[e.Value.State.Mail[:3]]++
			}
		}
		// Each row is one event, and so is the erasure.
		if want := map[string]int{"new": 2 * count, "old": 10, "none of gone000": 3}; !maps.Equal(events, want) {
			t.Errorf("got the events %v, want %v", events, want)
		}
	})
}

func TestImportBeforeItsClusterVersion(t *testing.T) {
	released := upgrade.Features
	upgrade.Features = released[:upgrade.Imports-1]
	defer func() { upgrade.Features = released }()
	inScene(t, 1, func(t *testing.T, s *scene) {
		s.expect("actors import counter "+s.file("f", `{"key":"a","state":{"sum":1}}`), exitFailed, "cluster upgrade finalize")
		expires := time.Now().Add(time.Minute).Format(time.RFC3339)
		s.expect("kv import "+s.file("f", `{"key":"a","value":"1","expires":"`+expires+`"}`), exitOK, "1 row")
		s.expect("kv get a", exitOK, "1")
		s.Skip(time.Minute)
		s.expect("kv get a", exitFailed, "not-found")
	})
}

func TestInterceptorsSeeAnImportOfKVAsPut(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		refusePuts := func(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
			if m.Method == "put" {
				return fmt.Errorf("%w: no puts", rpc.ErrRejected)
			}
			return next(ctx)
		}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1,
			Config: func(_ int, c *chainmail.Config) { c.Incoming = []rpc.Interceptor{refusePuts} }})}
		s.expect("kv import "+s.file("f", `{"key":"a","value":"1"}`), exitFailed, "no puts")
	})
}

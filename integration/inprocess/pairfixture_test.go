package inprocess

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/internal/transfer"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// This file has the fixture of the tests of pairs of features in integration/guarantees.md.

// card is the state of an actor type that uses all features.
type card struct {
	Sum   int
	Mail  string // unique
	Notes actor.Log[string]
}

// edit is a change of a card. A zero field changes nothing.
type edit struct {
	Add     int
	Mail    string
	Note    string
	TTL     time.Duration
	Deletes bool
}

func (e edit) apply(ctx context.Context, c *card) (int, error) {
	c.Sum += e.Add
	if e.Mail != "" {
		c.Mail = e.Mail
	}
	if e.Note != "" {
		if _, err := c.Notes.Append(ctx, "", e.Note); err != nil {
			return 0, err
		}
	}
	if e.Deletes {
		actor.Current(ctx).Delete()
	} else if e.TTL > 0 {
		actor.ExpireAt(ctx, actor.Now(ctx).Add(e.TTL))
	}
	return c.Sum, nil
}

// order has edits that another card sends, or that a run calls.
type order struct {
	To    string
	Edits []edit
	Delay time.Duration // of the messages
}

// cardTTL is the time after its last write at which a card expires.
const cardTTL = 2 * time.Hour

var proceed = workflow.NewSignal[actor.None]("proceed")

// cardProgram has the types of one schema version. Version 1 multiplies each sum by 100.
type cardProgram struct {
	cards  *actor.Type[card]
	edit   *actor.Method[edit, int]
	send   *actor.Method[order, actor.None]
	get    *actor.Method[actor.None, int]
	byMail *actor.UniqueIndex[card, string]
	bySum  *actor.SecondaryIndex[card, int]
	notes  *actor.LogReader[string]
	feed   *topic.Topic[topic.Change[*card]]
	log    *topic.Topic[edit]
	onLog  *topic.Handler                 // a card applies the events that have its key
	job    *workflow.Workflow[order, int] // awaits the signal proceed between two edits; -1: a duplicate
}

func migrateCard(_ *actor.PreviousState, c *card) error { c.Sum *= 100; return nil }

func newCardProgram(schema int) *cardProgram {
	p, o := new(cardProgram), actor.Options[card]{TTL: cardTTL, SchemaVersion: schema}
	if schema > 0 {
		o.Migrate = migrateCard
	}
	p.cards = actor.NewType("card", o)
	p.edit = actor.Handle(p.cards, "edit", func(ctx context.Context, c *card, e edit) (int, error) { return e.apply(ctx, c) })
	p.get = actor.Query(p.cards, "get", func(_ context.Context, c *card, _ actor.None) (int, error) { return c.Sum, nil })
	p.send = actor.Handle(p.cards, "send", func(ctx context.Context, _ *card, o order) (_ actor.None, err error) {
		for _, e := range o.Edits {
			err = errors.Join(err, actor.Send(ctx, p.edit, o.To, e, actor.Delay(o.Delay)))
		}
		return actor.None{}, err
	})
	p.byMail = actor.Unique(p.cards, "mail", func(c *card) []string { return []string{c.Mail} })
	p.bySum = actor.Index(p.cards, "sum", func(c *card) []int { return []int{c.Sum} })
	p.notes = actor.LogOf(p.cards, func(c *card) *actor.Log[string] { return &c.Notes })
	p.feed, p.log = topic.NewFeed("feed", p.cards, topic.Options{Partitions: 1}), topic.New[edit]("log", topic.Options{Partitions: 1})
	p.onLog = topic.Handle(p.log, p.cards, func(ctx context.Context, c *card, e topic.Event[edit]) (err error) {
		if e.Key == actor.Current(ctx).Key() {
			_, err = e.Value.apply(ctx, c)
		}
		return err
	})
	p.job = workflow.New("job", func(ctx workflow.Context, o order) (sum int, err error) {
		for i := 0; i < len(o.Edits) && err == nil; i++ {
			if i > 0 {
				workflow.Await(ctx, fmt.Sprint("await ", i), proceed, 0)
			}
			sum, err = workflow.Call(ctx, fmt.Sprint("edit ", i), p.edit, o.To, o.Edits[i])
		}
		if errors.Is(err, rpc.ErrDuplicate) {
			return -1, nil
		}
		return sum, err
	}, workflow.Options{Signals: []workflow.AnySignal{proceed}})
	return p
}

func (p *cardProgram) types() []actor.Registered {
	return []actor.Registered{p.cards, p.feed, p.log, p.job}
}

var cardsV0, cardsV1 = newCardProgram(0), newCardProgram(1)

// pair is the test of one pair of features. It calls with the latest program.
type pair struct {
	*chainmailtest.Cluster
	*cardProgram
	t    *testing.T
	ctx  context.Context
	name string // also the prefix of its keys
	next func() // waits for the next event; see acrossEvents
}

func newPair(t *testing.T, o chainmailtest.Options) *pair {
	o.Types = append(cardsV1.types(), o.Types...)
	return &pair{Cluster: chainmailtest.New(t, o), cardProgram: cardsV1, t: t, ctx: withTimeout(t, 10*time.Minute), name: "k"}
}

// eachPair runs each case as a subtest, on a member of its own.
func eachPair(t *testing.T, cases map[string]func(p *pair, key string)) {
	for name, f := range cases {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) { f(newPair(t, chainmailtest.Options{Members: 1}), "k") })
		})
	}
}

// acrossEvents runs cases that share a cluster, because the events are expensive. The cases take
// turns, and each event happens when all have called pair.next or have returned.
func (p *pair) acrossEvents(cases map[string]func(p *pair, key string), events ...func()) {
	var turns []func() (actor.None, bool)
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		turn, _ := iter.Pull(func(yield func(actor.None) bool) {
			own := *p
			own.name, own.next = name, func() { yield(actor.None{}) }
			cases[name](&own, name)
		})
		turns = append(turns, turn)
	}
	for _, event := range append(events, nil) {
		for _, turn := range turns {
			if _, waits := turn(); waits && event == nil {
				p.t.Fatalf("a case waits for more than %d events", len(events))
			}
		}
		if event != nil {
			event()
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (p *pair) want(what string, got, want any) {
	p.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		p.t.Errorf("%s: %s: got %v, want %v", p.name, what, got, want)
	}
}

func (p *pair) wantError(what string, got, want error) {
	p.t.Helper()
	if !errors.Is(got, want) {
		p.t.Errorf("%s: %s: got the error %v, want %v", p.name, what, got, want)
	}
}

// write edits a card, and returns its sum.
func (p *pair) write(key string, e edit, opts ...rpc.Option) int {
	p.t.Helper()
	sum, err := p.edit.Ask(p.t.Context(), p, key, e, opts...)
	p.wantError("write "+key, err, nil)
	return sum
}

func (p *pair) wantDuplicate(key string, e edit, opts ...rpc.Option) {
	p.t.Helper()
	_, err := p.edit.Ask(p.t.Context(), p, key, e, opts...)
	p.wantError("write "+key, err, rpc.ErrDuplicate)
}

// wantSum waits until all messages are delivered, and checks a card. -1 stands for no card.
func (p *pair) wantSum(key string, want int) {
	p.t.Helper()
	p.Skip(0)
	got := -1
	if e := must(testenv.First(p.cards.List(p.ctx, p, key))); e.Key == key {
		got = e.State.Sum
	}
	p.want("the sum of "+key, got, want)
}

// wantNotes waits until all messages are delivered, and checks the log of a card. It returns the last cursor.
func (p *pair) wantNotes(key string, want ...string) (cursor string) {
	p.t.Helper()
	p.Skip(0)
	var got []string
	for e, err := range p.notes.Read(p.ctx, p, key, "") {
		got = append(got, must(e, err).Value)
		cursor = e.Cursor
	}
	p.want("the notes of "+key, got, want)
	return cursor
}

func (p *pair) post(from string, o order, opts ...rpc.Option) {
	must(p.send.Ask(p.ctx, p, from, o, opts...))
}

func (p *pair) publish(key string, edits ...edit) {
	var records []topic.Record[edit]
	for _, e := range edits {
		records = append(records, topic.Record[edit]{Key: key, Value: e})
	}
	must(0, p.log.PublishBatch(p.ctx, p, records))
}

// startJob starts a run, and waits until it has ended or awaits its signal.
func (p *pair) startJob(id, to string, edits ...edit) {
	must(0, p.job.Start(p.ctx, p, id, order{To: to, Edits: edits}))
	p.Skip(0)
}

// finishJob signals a run, and returns its output.
func (p *pair) finishJob(id string) int {
	must(0, proceed.Send(p.ctx, p, p.job, id, actor.None{}))
	return must(p.job.Result(p.ctx, p, id))
}

// watch follows a card until the test ends. The function sums returns what the watcher has seen
// since the last call, up to a second from now. -1 stands for a delete.
func (p *pair) watch(key string) (sums func() []int) {
	const maxUnread = 16 // beyond that, the watcher pauses
	ctx, events := p.t.Context(), make(chan int, maxUnread)
	watcher := p.cards.Watch(ctx, p.Client(), key)
	go func() {
		for e, err := range watcher {
			if ctx.Err() != nil {
				return
			}
			events <- sumOf(must(e, err).State)
		}
	}()
	<-events // the current state
	return func() (sums []int) {
		for end := time.After(time.Second); ; {
			select {
			case sum := <-events:
				sums = append(sums, sum)
			case <-end:
				return sums
			}
		}
	}
}

// wantWatched checks that a watcher has seen some of the sums in order, and the last one.
func (p *pair) wantWatched(got []int, sums ...int) {
	p.t.Helper()
	last := sums[len(sums)-1]
	wasSkipped := func(sum int) bool { return sum != last && !slices.Contains(got, sum) }
	p.want("changes", got, slices.DeleteFunc(sums, wasSkipped))
}

// changes returns the sums of a card in the change feed, like watch. An erased state is -1 too.
func (p *pair) changes(key string) (sums []int) {
	p.Skip(0)
	for e, err := range p.feed.ReadBackward(p.ctx, p, nil) {
		if must(e, err).Key == key {
			sums = slices.Insert(sums, 0, sumOf(e.Value.State))
		}
	}
	return sums
}

func sumOf(c *card) int {
	if c == nil {
		return -1
	}
	return c.Sum
}

// withSum returns the keys of this test that the index finds for a sum.
func (p *pair) withSum(sum int) string {
	var keys []string
	for h, err := range p.bySum.Find(p.ctx, p, sum) {
		if strings.HasPrefix(must(h, err).Key, p.name) {
			keys = append(keys, h.Key)
		}
	}
	return strings.Join(keys, " ")
}

// backup returns the pages of a key. snapshot may be 0.
func (p *pair) backup(typ, key string, snapshot uint64) map[string][]byte {
	from := protocol.Key{Type: typ, Name: key}.Token()
	q := raw.SnapshotQuery{Snapshot: snapshot, Types: []string{typ}, Limit: 1}
	q.From.Token = uint64(from)
	saved := must(member.Of(p.Any()).ReadSnapshot(p.ctx, q)).Keys[0]
	p.want("the saved key", saved.Key, key)
	return saved.Pages
}

func (p *pair) restore(typ, key string, pages map[string][]byte) {
	must(restoretest.Key(p.ctx, p.Any(), typ, key, pages, true))
}

// operate posts an operator's request to a member, and returns the body of the answer.
func (p *pair) operate(path, body string) []byte {
	p.t.Helper()
	s, w := api.NewServer(p.Any(), api.Options{}), httptest.NewRecorder()
	defer s.Close()
	s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/v1/"+path, strings.NewReader(body)))
	if w.Code >= http.StatusMultipleChoices {
		p.t.Errorf("%s: %s: got %d, %s, want success", p.name, path, w.Code, w.Body)
	}
	return w.Body.Bytes()
}

// cardRows returns the rows of a card in an export: its state, and then each note.
func cardRows(key string, sum int, notes ...string) []string {
	rows := []string{fmt.Sprintf(`{"key":%q,"state":{"Sum":%d},"logs":{"Notes":{"next":%d}}}`, key, sum, len(notes))}
	for i, note := range notes {
		rows = append(rows, fmt.Sprintf(`{"key":%q,"log":"Notes","entry":{"offset":%d,"value":%q}}`, key, i, note))
	}
	return rows
}

var keeping, overwriting = transfer.ImportOptions{Keep: true}, transfer.ImportOptions{}

func (p *pair) importCards(o transfer.ImportOptions, rows []string) (result transfer.Imported) {
	p.t.Helper()
	body := fmt.Sprintf(`{"keep":%t,"rows":[%s]}`, o.Keep, strings.Join(rows, ","))
	must(0, json.Unmarshal(p.operate("import/card", body), &result))
	return result
}

// erase erases a card, and waits until that is complete.
func (p *pair) erase(key string) {
	p.t.Helper()
	p.operate("erasures/card/"+key, "")
	p.awaitErasure(key)
}

func (p *pair) awaitErasure(key string) {
	p.t.Helper()
	until(p.t, "the erasure of "+key+" is complete", func() bool {
		return must(member.Of(p.Any()).Host.ErasureWaitsFor(p.ctx, protocol.Key{Type: "card", Name: key})) == ""
	})
}

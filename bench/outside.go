package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/bench/load"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/snapshot"
	"chainmail/topic"
	"chainmail/workflow"
)

// This file measures what callers outside a member cost the members. Each operation is written once,
// and runs through each outsideCaller.

// note is an actor with a text. The notes of a measurement are in groups, which one query finds.
type note struct {
	Group int64
	Text  string
}

var (
	notes   = actor.NewType("note", actor.Options[note]{})
	setNote = actor.Handle(notes, "set", func(_ context.Context, s *note, n note) (actor.None, error) {
		*s = n
		return actor.None{}, nil
	})
	byGroup = actor.Index(notes, "group", func(s *note) []int64 { return []int64{s.Group} })
	texts   = topic.New[string]("texts", topic.Options{})
	lengths = workflow.New("length", func(_ workflow.Context, text string) (int, error) { return len(text), nil },
		workflow.Options{})

	outsideTypes = []actor.Registered{notes, texts, lengths, histories}
)

const (
	outsideMemoryBytes = 512 << 20 // so that no large request is refused
	maxCommands        = 4         // in flight, because each is a process
	outsideKeys        = 1000      // that small calls choose from
)

// operation is a call that is made again and again.
type operation struct {
	name, what string
	items      int // keys or events in one call; the results are for each
	bytes      int // of an item
	inFlight   int
	prepare    func(o *operation, c *goCaller) error // may be nil
	call       func(o *operation, c outsideCaller) error
	isAPIOnly  bool // the program cluster cannot make the call

	text string       // a value of the size bytes
	last atomic.Int64 // see newName
}

var operations = []*operation{
	{name: "put/small", what: "a put of 256 bytes", items: 1, bytes: 256, inFlight: 32, prepare: putAll, call: putOne},
	{name: "put/large", what: "a put of 64 KiB", items: 1, bytes: 64 << 10, inFlight: 8, prepare: putAll, call: putOne},
	{name: "get/small", what: "a get of 256 bytes", items: 1, bytes: 256, inFlight: 32, prepare: putAll, call: getOne},
	{name: "get/large", what: "a get of 64 KiB", items: 1, bytes: 64 << 10, inFlight: 8, prepare: putAll, call: getOne},
	{name: "list/small", what: "a list of one key", items: 1, bytes: 256, inFlight: 8, prepare: setNotes, call: listGroup},
	{name: "list/large", what: "each key of a list of 1,000", items: 1000, bytes: 256, inFlight: 2,
		prepare: setNotes, call: listGroup},
	{name: "find/small", what: "each of 10 hits in an index", items: 10, bytes: 256, inFlight: 8,
		prepare: setNotes, call: findGroup},
	{name: "find/large", what: "each of 1,000 hits", items: 1000, bytes: 256, inFlight: 2, prepare: setNotes, call: findGroup},
	{name: "publish/small", what: "one published event of 256 bytes", items: 1, bytes: 256, inFlight: 32, call: publishTexts},
	{name: "publish/large", what: "each event of a batch of 100", items: 100, bytes: 256, inFlight: 8, call: publishTexts,
		isAPIOnly: true},
	{name: "read/small", what: "each event of 64 bytes that is read from a topic", items: 20_000, bytes: 64, inFlight: 2,
		prepare: fillTopic, call: readTexts},
	{name: "read/large", what: "each event of 16 KiB", items: 400, bytes: 16 << 10, inFlight: 2,
		prepare: fillTopic, call: readTexts},
	{name: "start/small", what: "a workflow without steps, started with 256 bytes", items: 1, bytes: 256, inFlight: 32,
		call: startRun},
	{name: "start/large", what: "the same with 16 KiB", items: 1, bytes: 16 << 10, inFlight: 8, call: startRun},
	{name: "save/small", what: "each saved key of 256 bytes; Go lists them", items: 5000, bytes: 256, inFlight: 1,
		prepare: setNotes, call: saveNotes},
	{name: "save/large", what: "each saved key of 64 KiB", items: 256, bytes: 64 << 10, inFlight: 1,
		prepare: setNotes, call: saveNotes},
	{name: "restore/small", what: "each restored key of 256 bytes; Go puts them", items: 4096, bytes: 256, inFlight: 1,
		call: restoreNew},
	{name: "restore/large", what: "each restored key of 64 KiB", items: 120, bytes: 64 << 10, inFlight: 1, call: restoreNew},
}

// keys returns how many keys the operation chooses from. They take at most 16 MiB, unless one call needs more.
func (o *operation) keys() int { return max(min(outsideKeys, 16<<20/o.bytes), o.items) }

func (o *operation) newName() string { return key(int(o.last.Add(1))) }

func (o *operation) randomGroup() int64 { return rand.Int64N(int64(o.keys() / o.items)) }

// checkCount returns an error unless a call has returned all its items.
func (o *operation) checkCount(got int, err error) error {
	if err == nil && got != o.items {
		return fmt.Errorf("got %d items, want %d", got, o.items)
	}
	return err
}

// newText returns a value that differs from all earlier ones, because an equal one is not stored again.
func (o *operation) newText() string {
	name := o.newName()
	return name + o.text[len(name):]
}

func groupPrefix(group int64) string { return key(int(group)) + "-" }

func putAll(o *operation, c *goCaller) error {
	return inParallel(o.inFlight, o.keys(), func(i int) error { return c.put(key(i), o.newText()) })
}

func putOne(o *operation, c outsideCaller) error { return c.put(key(rand.IntN(o.keys())), o.newText()) }

func getOne(o *operation, c outsideCaller) error {
	text, err := c.get(key(rand.IntN(o.keys())))
	if err == nil && len(text) != o.bytes {
		return fmt.Errorf("got %d bytes, want %d", len(text), o.bytes)
	}
	return err
}

func setNotes(o *operation, c *goCaller) error {
	return inParallel(loaders, o.keys(), func(i int) error {
		group := int64(i / o.items)
		_, err := setNote.Ask(context.Background(), c, groupPrefix(group)+key(i), note{group, randomText(o.bytes)})
		return err
	})
}

func listGroup(o *operation, c outsideCaller) error {
	return o.checkCount(c.list(groupPrefix(o.randomGroup())))
}

func findGroup(o *operation, c outsideCaller) error { return o.checkCount(c.find(o.randomGroup())) }

func (o *operation) newRecords(count int) (records []topic.Record[string]) {
	for range count {
		records = append(records, topic.Record[string]{Key: o.newName(), Value: o.text})
	}
	return records
}

func publishTexts(o *operation, c outsideCaller) error { return c.publish(o.newRecords(o.items)) }

func fillTopic(o *operation, c *goCaller) error {
	const batches = 50
	return inParallel(o.inFlight, batches, func(int) error { return c.publish(o.newRecords(o.items / batches)) })
}

func readTexts(o *operation, c outsideCaller) error { return o.checkCount(c.read(o.items)) }

func startRun(o *operation, c outsideCaller) error { return c.start(o.newName(), o.text) }

func saveNotes(o *operation, c outsideCaller) error { return o.checkCount(c.save()) }

// valuePage is the page in which the type kv stores a value.
const valuePage = "v"

func restoreNew(o *operation, c outsideCaller) error {
	keys := make([]snapshot.Key, o.items)
	for i := range keys {
		keys[i] = snapshot.Key{Type: kinds.KV, Key: o.newName(), Pages: map[string][]byte{valuePage: []byte(randomText(o.bytes))}}
	}
	slices.SortFunc(keys, snapshot.Compare)
	return o.checkCount(c.restore(keys))
}

func randomText(size int) string {
	return base64.RawURLEncoding.EncodeToString(load.RandomBytes(size))[:size]
}

// partOutside measures an operation through each kind of caller, in one cluster.
func partOutside(name, dir string) (values, error) {
	i := slices.IndexFunc(operations, func(o *operation) bool { return o.name == name })
	if i < 0 {
		return nil, fmt.Errorf("no operation is called %q; use one such as put/small", name)
	}
	o := operations[i]
	o.text = randomText(o.bytes)
	a, err := newAgents(dir, "")
	if err != nil {
		return nil, err
	}
	defer a.stop()
	a.types = "outside"
	a.memoryBytes = outsideMemoryBytes
	if err := a.add(founders...); err != nil {
		return nil, err
	}
	inGo, err := dialGoCaller(a)
	if err != nil {
		return nil, err
	}
	defer inGo.Close()
	if o.prepare != nil {
		if err := o.prepare(o, inGo); err != nil {
			return nil, err
		}
	}
	callers := []outsideCaller{inGo, newHTTPAPICaller(a)}
	if !o.isAPIOnly {
		callers = append(callers, commandCaller{a})
	}
	v := values{}
	// The first turns warm the members up, and the second ones replace their values.
	for _, turn := range []time.Duration{warmUp / 4, window / 3} {
		for _, c := range callers {
			if err := o.measureTurn(a, c, turn, v); err != nil {
				return nil, fmt.Errorf("%s: %w", c, err)
			}
		}
	}
	return v, nil
}

// measureTurn sets in v the members' processor time for each item.
func (o *operation) measureTurn(a *agents, c outsideCaller, turn time.Duration, v values) error {
	inFlight := o.inFlight
	if _, isCommand := c.(commandCaller); isCommand {
		inFlight = min(inFlight, maxCommands)
	}
	before, err := a.ask(agentRequest{})
	if err := cmp.Or(err, a.startPhase(c.String())); err != nil {
		return err
	}
	r, err := load.Closed(inFlight, 0, turn, func(int, *rand.Rand) error { return o.call(o, c) })
	if err != nil {
		return err
	}
	time.Sleep(warmUp / 20) // for the slowest replica, and for runs that have been started
	after, err := a.ask(agentRequest{})
	var used time.Duration
	for m := range after {
		used += after[m].Processor - before[m].Processor
	}
	items := float64(r.Calls * o.items)
	v[c.String()] = us(used) / items
	return cmp.Or(err, a.endPhase())
}

// outsideRows returns the rows about callers outside a member.
func outsideRows() (rows []row) {
	const slow = "3 minutes, with all of outside"
	for _, o := range operations {
		part := "outside " + o.name + " DIR"
		r := row{name: "outside/" + o.name + "/http", what: "processor time of all members for " + o.what + ", over HTTP",
			unit: "µs", less: true, ours: source{part, "http"}, beside: "Go client", theirs: source{part, "go"}, target: 0.5, slow: slow}
		rows = append(rows, r)
		if !o.isAPIOnly {
			r.name = "outside/" + o.name + "/command"
			r.what = "the same through the command"
			r.ours.value = "command"
			r.target = 0
			rows = append(rows, r)
		}
	}
	return rows
}

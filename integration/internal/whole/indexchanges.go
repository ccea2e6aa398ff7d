package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/rpc"
)

// reindexedState is the state of a key whose number is unique, under whichever name a program has the index.
type reindexedState struct{ Number int }

// indexVersion describes one program's definition of the reindexed keys. All members begin with the zero value.
type indexVersion struct {
	name   int // of the index
	kind   indexKind
	schema int // each schema version has other indexed values
}

type indexKind int

const (
	uniqueIndex indexKind = iota
	plainIndex
	noIndex
)

const (
	reindexedType = "reindexed"
	// The numbers below idleNumbers belong to keys that are written once, so that only a backfill
	// brings them into a new index. The claimants compete for all uniqueNumbers.
	idleNumbers   = 3
	uniqueNumbers = 8
	claimants     = 3
)

type reindexedProgram struct {
	typ      *actor.Type[reindexedState]
	set      *actor.Method[int, actor.None]
	byNumber *actor.SecondaryIndex[reindexedState, int]
}

func (v indexVersion) indexName() string { return fmt.Sprint("number", v.name) }

func (v indexVersion) indexedValue(number int) int { return number + v.schema }

func (v indexVersion) program() (p reindexedProgram) {
	o := actor.Options[reindexedState]{SchemaVersion: v.schema}
	if v.schema > 0 {
		o.Migrate = func(*actor.PreviousState, *reindexedState) error { return nil }
	}
	p.typ = actor.NewType(reindexedType, o)
	p.set = actor.Handle(p.typ, "set", func(_ context.Context, b *reindexedState, number int) (actor.None, error) {
		b.Number = number
		return actor.None{}, nil
	})
	values := func(b *reindexedState) []int { return []int{v.indexedValue(b.Number)} }
	switch v.kind {
	case uniqueIndex:
		p.byNumber = actor.Unique(p.typ, v.indexName(), values).SecondaryIndex
	case plainIndex:
		p.byNumber = actor.Index(p.typ, v.indexName(), values)
	}
	return p
}

// indexChange is the workload and the model of a step that changes the indexes of the reindexed keys.
type indexChange struct {
	f        *featureRun
	versions []indexVersion // with which it queries
	holders  sync.Map       // by number: a key that certainly has it
}

// changeIndexes runs a step in which the members' programs differ in their indexes. No such step drops
// the constraint, so no duplicate may be acknowledged. It is the last step of its script.
func (f *featureRun) changeIndexes(kind Fault, first int) bool {
	next := indexVersion{name: 1}
	switch kind {
	case TryIndexes:
		next = pick(f.rnd, next, indexVersion{kind: plainIndex}, indexVersion{kind: noIndex})
	case MigrateIndex:
		next = indexVersion{name: f.rnd.IntN(2), schema: 1}
	}
	r := &indexChange{f: f, versions: []indexVersion{{}, {name: next.name, schema: next.schema}}}
	set := next.program().set
	for number := range idleNumbers {
		key := fmt.Sprint("idle", number)
		r.holders.Store(number, key)
		if !f.until("claim a number", func(ctx context.Context) error {
			_, err := set.Ask(ctx, f.client, key, number)
			return err
		}) {
			return false
		}
	}
	load := newTasks()
	defer load.stop()
	for i := range claimants {
		load.start(func(ctx context.Context) { r.claimNumbers(ctx, i) })
	}
	return r.deploy(kind, first, next) && f.until("use the index again", func(ctx context.Context) error {
		_, err := set.Ask(ctx, f.client, "last", uniqueNumbers)
		return errors.Join(err, r.checkQuery(ctx, f.snapshot(first).program.indexes, 0, "idle0"))
	})
}

// deploy starts a program on the member first. It then rolls it back or out, as kind says.
func (r *indexChange) deploy(kind Fault, first int, next indexVersion) bool {
	f := r.f
	restart := func(i int, v indexVersion) bool {
		return f.restart(i, func(m *member) { m.program.indexes = v })
	}
	if !restart(first, next) {
		return false
	}
	time.Sleep(stepPause)
	if kind == TryIndexes {
		return restart(first, indexVersion{})
	}
	drop := func(ctx context.Context) error {
		return coordinator.Of(f.snapshot(first).node).DropIndex(ctx, reindexedType, indexVersion{}.indexName())
	}
	if kind == RenameIndex && f.rnd.IntN(2) == 0 && !f.until("drop the former index", drop) {
		return false
	}
	return f.restartOthers(first, func(m *member) { m.program.indexes = next })
}

// claimNumbers gives random numbers to one key, of which it is the only writer, until ctx ends.
func (r *indexChange) claimNumbers(ctx context.Context, i int) {
	rnd := rand.New(rand.NewPCG(r.f.script.Seed, uint64(7000+i)))
	key := fmt.Sprint("claimant", i)
	set := indexVersion{}.program().set
	for held := -1; ctx.Err() == nil; time.Sleep(time.Duration(50+rnd.IntN(300)) * time.Millisecond) {
		r.holders.CompareAndDelete(held, key)
		number := rnd.IntN(uniqueNumbers)
		call, done := context.WithTimeout(context.Background(), time.Second)
		_, err := set.Ask(call, r.f.client, key, number)
		if err == nil {
			held = number
			if other, isTaken := r.holders.LoadOrStore(number, key); isTaken {
				r.f.found.add("unique", "%s was given the number %d, which %s has", key, number, other)
			}
			r.checkQuery(call, pick(rnd, r.versions...), number, key)
		} else if !rpc.ClassOf(err).NoEffect() {
			time.Sleep(defaultTimeout) // until the write can no longer take effect
		}
		done()
		idle := rnd.IntN(idleNumbers)
		r.checkQuery(ctx, pick(rnd, r.versions...), idle, fmt.Sprint("idle", idle))
	}
}

// checkQuery checks that a program finds exactly the key that has a number, unless its query fails. It
// returns the error of the query.
func (r *indexChange) checkQuery(ctx context.Context, v indexVersion, number int, holder string) error {
	ctx, done := context.WithTimeout(ctx, 200*time.Millisecond)
	defer done()
	keys, err := keysOf(v.program().byNumber.Find(ctx, r.f.client, v.indexedValue(number)))
	if err == nil && !slices.Equal(keys, []string{holder}) {
		r.f.found.add("index", "%s has the number %d, and the program %+v finds %v", holder, number, v, keys)
	}
	return err
}

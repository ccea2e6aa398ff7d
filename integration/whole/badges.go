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

// badge is the state of a key whose number is unique, under whichever name a program has the index.
type badge struct{ Number int }

// badgeVersion describes one program's definition of the badges. All members begin with the zero value.
type badgeVersion struct {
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
	badgeType = "badge"
	// The numbers below idleBadges belong to keys that are written once, so that only a backfill
	// brings them into a new index. The wearers compete for all badgeNumbers.
	idleBadges   = 3
	badgeNumbers = 8
	wearers      = 3
)

type badgeProgram struct {
	typ      *actor.Type[badge]
	set      *actor.Method[int, actor.None]
	byNumber *actor.SecondaryIndex[badge, int]
}

func (v badgeVersion) indexName() string { return fmt.Sprint("number", v.name) }

func (v badgeVersion) indexedValue(number int) int { return number + v.schema }

func (v badgeVersion) program() (p badgeProgram) {
	o := actor.Options[badge]{SchemaVersion: v.schema}
	if v.schema > 0 {
		o.Migrate = func(*actor.PreviousState, *badge) error { return nil }
	}
	p.typ = actor.NewType(badgeType, o)
	p.set = actor.Handle(p.typ, "set", func(_ context.Context, b *badge, number int) (actor.None, error) {
		b.Number = number
		return actor.None{}, nil
	})
	values := func(b *badge) []int { return []int{v.indexedValue(b.Number)} }
	switch v.kind {
	case uniqueIndex:
		p.byNumber = actor.Unique(p.typ, v.indexName(), values).SecondaryIndex
	case plainIndex:
		p.byNumber = actor.Index(p.typ, v.indexName(), values)
	}
	return p
}

// badgeRun is the workload and the model of a step that changes the indexes of the badges.
type badgeRun struct {
	f        *fleet
	versions []badgeVersion // with which it queries
	holders  sync.Map       // by number: a key that certainly has it
}

// changeIndexes runs a step in which the members' programs differ in their indexes. No such step gives up
// the constraint, so no duplicate may be acknowledged. It is the last step of its script.
func (f *fleet) changeIndexes(kind StepKind, first int) bool {
	next := badgeVersion{name: 1}
	switch kind {
	case TryIndexes:
		next = pick(f.rnd, next, badgeVersion{kind: plainIndex}, badgeVersion{kind: noIndex})
	case MigrateIndex:
		next = badgeVersion{name: f.rnd.IntN(2), schema: 1}
	}
	r := &badgeRun{f: f, versions: []badgeVersion{{}, {name: next.name, schema: next.schema}}}
	set := next.program().set
	for number := range idleBadges {
		key := fmt.Sprint("idle", number)
		r.holders.Store(number, key)
		if !f.until("issue a badge", func(ctx context.Context) error {
			_, err := set.Ask(ctx, f.client, key, number)
			return err
		}) {
			return false
		}
	}
	load := newTasks()
	defer load.stop()
	for i := range wearers {
		load.start(func(ctx context.Context) { r.wear(ctx, i) })
	}
	return r.deploy(kind, first, next) && f.until("use the index again", func(ctx context.Context) error {
		_, err := set.Ask(ctx, f.client, "last", badgeNumbers)
		return errors.Join(err, r.checkQuery(ctx, f.snapshot(first).program.badges, 0, "idle0"))
	})
}

// deploy starts a program on the member first. It then rolls it back or out, as kind says.
func (r *badgeRun) deploy(kind StepKind, first int, next badgeVersion) bool {
	f := r.f
	restart := func(i int, v badgeVersion) bool {
		return f.restart(i, func(m *member) { m.program.badges = v })
	}
	if !restart(first, next) {
		return false
	}
	time.Sleep(stepPause)
	if kind == TryIndexes {
		return restart(first, badgeVersion{})
	}
	drop := func(ctx context.Context) error {
		return coordinator.Of(f.snapshot(first).node).DropIndex(ctx, badgeType, badgeVersion{}.indexName())
	}
	if kind == RenameIndex && f.rnd.IntN(2) == 0 && !f.until("drop the former index", drop) {
		return false
	}
	for i := range f.script.Founders {
		if i != first && !restart(i, next) {
			return false
		}
	}
	return true
}

// wear gives random numbers to one key, of which it is the only writer, until ctx ends.
func (r *badgeRun) wear(ctx context.Context, i int) {
	rnd := rand.New(rand.NewPCG(r.f.script.Seed, uint64(7000+i)))
	key := fmt.Sprint("wearer", i)
	set := badgeVersion{}.program().set
	for held := -1; ctx.Err() == nil; time.Sleep(time.Duration(50+rnd.IntN(300)) * time.Millisecond) {
		r.holders.CompareAndDelete(held, key)
		number := rnd.IntN(badgeNumbers)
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
		idle := rnd.IntN(idleBadges)
		r.checkQuery(ctx, pick(rnd, r.versions...), idle, fmt.Sprint("idle", idle))
	}
}

// checkQuery checks that a program finds exactly the key that has a number, unless its query fails. It
// returns the error of the query.
func (r *badgeRun) checkQuery(ctx context.Context, v badgeVersion, number int, holder string) error {
	ctx, done := context.WithTimeout(ctx, 200*time.Millisecond)
	defer done()
	keys, err := keysOf(v.program().byNumber.Find(ctx, r.f.client, v.indexedValue(number)))
	if err == nil && !slices.Equal(keys, []string{holder}) {
		r.f.found.add("index", "%s has the number %d, and the program %+v finds %v", holder, number, v, keys)
	}
	return err
}

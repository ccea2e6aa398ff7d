package whole

import (
	"context"
	"strconv"
	"time"

	"chainmail/actor"
)

const versionedType = "versioned"

// balances are the values of a versioned key that a worker sets. They are two pages, so that a watcher
// which applies a change to the wrong state shows a pair that was never written.
type balances struct {
	A int `json:"a"`
	B int `json:"b"`
}

// The state of a versioned key in schema versions 0 and 1.
type (
	stateV0 struct {
		A, B, Reminded int
		Activated      bool
	}
	stateV1 struct {
		A           string
		B, Reminded int
		Activated   bool
	}
)

func (a *stateV0) get() balances { return balances{a.A, a.B} }
func (a *stateV0) set(b balances) {
	a.A = b.A
	a.B = b.B
}
func (a *stateV0) flags() (*int, *bool) { return &a.Reminded, &a.Activated }

func (a *stateV1) get() balances {
	n, _ := strconv.Atoi(a.A)
	return balances{n, a.B}
}

func (a *stateV1) set(b balances) {
	a.A = strconv.Itoa(b.A)
	a.B = b.B
	if b.A == 0 {
		a.A = ""
	}
}

func (a *stateV1) flags() (*int, *bool) { return &a.Reminded, &a.Activated }

// versionedProgram is the type "versioned" in one schema version. Both versions have the same messages.
type versionedProgram struct {
	typ      actor.Registered
	set      *actor.Method[balances, actor.None]
	remove   *actor.Method[actor.None, actor.None]
	get      *actor.Method[actor.None, balances]
	remind   *actor.Method[int, actor.None]
	reminded *actor.Method[actor.None, int]
}

var (
	versionedV1 = actor.NewType(versionedType, versionedOptions[stateV1](actor.Options[stateV1]{SchemaVersion: 1,
		Migrate: func(old *actor.PreviousState, a *stateV1) error {
			var was stateV0
			err := old.Read(&was)
			a.set(was.get())
			return err
		}}))
	// versionedPrograms has the programs by schema version.
	versionedPrograms = [...]versionedProgram{
		newVersionedProgram(actor.NewType(versionedType, versionedOptions[stateV0](actor.Options[stateV0]{}))),
		newVersionedProgram(versionedV1),
	}
)

type anyVersion[S any] interface {
	*S
	get() balances
	set(balances)
	flags() (reminded *int, activated *bool)
}

// versionedOptions adds an OnActivate that changes the state. It must not create a key.
func versionedOptions[S any, P anyVersion[S]](o actor.Options[S]) actor.Options[S] {
	o.Idle = 2 * time.Second
	o.OnActivate = func(_ context.Context, s *S) error {
		_, activated := P(s).flags()
		*activated = true
		return nil
	}
	return o
}

func newVersionedProgram[S any, P anyVersion[S]](typ *actor.Type[S]) versionedProgram {
	p := versionedProgram{typ: typ}
	p.set = actor.Handle(typ, "set", func(_ context.Context, s *S, b balances) (actor.None, error) {
		if b == (balances{}) {
			*s = *new(S) // the zero value of the whole state
		}
		P(s).set(b)
		return actor.None{}, nil
	})
	p.remove = actor.Handle(typ, "remove", func(ctx context.Context, _ *S, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	p.get = actor.Query(typ, "get", func(_ context.Context, s *S, _ actor.None) (balances, error) { return P(s).get(), nil })
	ring := actor.Handle(typ, "ring", func(_ context.Context, s *S, n int) (actor.None, error) {
		reminded, _ := P(s).flags()
		*reminded = n
		return actor.None{}, nil
	})
	p.remind = actor.Handle(typ, "remind", func(ctx context.Context, _ *S, n int) (actor.None, error) {
		return actor.None{}, actor.Remind(ctx, "r", actor.Now(ctx).Add(time.Second), 0, ring, n)
	})
	p.reminded = actor.Query(typ, "reminded", func(_ context.Context, s *S, _ actor.None) (int, error) {
		reminded, _ := P(s).flags()
		return *reminded, nil
	})
	return p
}

package whole

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"chainmail/actor"
)

const userType = "user"

// release describes one program's definition of the type "user", whose keys have a unique number. All
// members begin with the zero value.
type release struct {
	schema     int       // versions 0 and 1 store the number as an int, and later ones as a string
	extraIndex indexKind // a second index of the numbers
	hasNote    bool      // the messages have one more field, which is not set
	// The indexes have the number plus offset plus the state's field Shift. Migrate has last changed that
	// field in the schema version shiftedAt.
	offset, shiftedAt int
	omitsHidden       bool // the indexes lack the keys with IsHidden
}

// shift returns the value of the field Shift in the states of r.
func (r release) shift() int { return 1000 * r.shiftedAt }

type indexKind int

const (
	noIndex indexKind = iota
	plainIndex
	uniqueIndex
)

const firstStringSchema = 2

// canRead reports whether a program can decode the states that another one writes.
func (r release) canRead(other release) bool {
	return r.schema >= firstStringSchema || other.schema < firstStringSchema
}

// userProgram has the calls of a release, with the same signatures for all.
type userProgram struct {
	typ actor.Registered
	// set gives a key a number, or none with 0. A reminder then copies it to the field that echo returns.
	// A negative number sets its absolute value, and hides the key.
	set  func(ctx context.Context, a actor.Asker, key string, number int) error
	echo *actor.Method[actor.None, int]
	// find returns the keys with a number. It also checks their states, unless opts has KeysOnly.
	find map[string]func(ctx context.Context, a actor.Asker, number int, opts ...actor.FindOption) ([]string, error)
}

// The names of the indexes in userProgram.find.
const (
	mainIndexName  = "number"
	extraIndexName = "extra"
)

type userState[N any] struct {
	Number   N
	Echo     int
	Shift    int
	IsHidden bool
}

type (
	setMessage   struct{ Number int }
	notedMessage struct {
		Note   string
		Number int
	}
)

func (r release) program() userProgram {
	if r.schema < firstStringSchema {
		return programWithState(r, func(n int) int { return n })
	}
	return programWithState(r, strconv.Itoa)
}

func programWithState[N any](r release, store func(int) N) userProgram {
	if r.hasNote {
		return newUserProgram(r, store, func(n int) notedMessage { return notedMessage{Number: n} },
			func(m notedMessage) int { return m.Number })
	}
	return newUserProgram(r, store, func(n int) setMessage { return setMessage{n} }, func(m setMessage) int { return m.Number })
}

func newUserProgram[N, M any](r release, store func(int) N, wrap func(int) M, unwrap func(M) int) userProgram {
	numberOf := func(s *userState[N]) int {
		n, _ := strconv.Atoi(fmt.Sprint(s.Number)) // "" is no number
		return n
	}
	o := actor.Options[userState[N]]{SchemaVersion: r.schema, Idle: 2 * time.Second}
	if r.schema > 0 {
		o.Migrate = func(old *actor.PreviousState, s *userState[N]) error {
			if old.SchemaVersion < r.shiftedAt {
				s.Shift = r.shift()
			}
			if old.SchemaVersion >= firstStringSchema {
				return nil
			}
			var was struct{ Number int }
			err := old.Read(&was)
			s.Number = store(was.Number)
			return err
		}
	}
	typ := actor.NewType(userType, o)
	p := userProgram{typ: typ, find: map[string]func(context.Context, actor.Asker, int, ...actor.FindOption) ([]string, error){}}
	remind := actor.Handle(typ, "remind", func(_ context.Context, s *userState[N], m M) (actor.None, error) {
		s.Echo = unwrap(m)
		return actor.None{}, nil
	})
	set := actor.Handle(typ, "set", func(ctx context.Context, s *userState[N], m M) (actor.None, error) {
		s.Number = store(max(unwrap(m), -unwrap(m)))
		s.IsHidden = unwrap(m) < 0
		s.Shift = r.shift()
		return actor.None{}, actor.Remind(ctx, "echo", actor.Now(ctx).Add(time.Second), 0, remind, m)
	})
	p.set = func(ctx context.Context, a actor.Asker, key string, number int) error {
		_, err := set.Ask(ctx, a, key, wrap(number))
		return err
	}
	p.echo = actor.Query(typ, "echo", func(_ context.Context, s *userState[N], _ actor.None) (int, error) { return s.Echo, nil })

	values := func(s *userState[N]) []int {
		if numberOf(s) == 0 || s.IsHidden && r.omitsHidden {
			return nil
		}
		return []int{numberOf(s) + s.Shift + r.offset}
	}
	indexes := map[string]*actor.SecondaryIndex[userState[N], int]{
		mainIndexName: actor.Unique(typ, mainIndexName, values).SecondaryIndex,
	}
	switch r.extraIndex {
	case plainIndex:
		indexes[extraIndexName] = actor.Index(typ, extraIndexName, values)
	case uniqueIndex:
		indexes[extraIndexName] = actor.Unique(typ, extraIndexName, values).SecondaryIndex
	}
	for name, index := range indexes {
		p.find[name] = func(ctx context.Context, a actor.Asker, number int, opts ...actor.FindOption) (keys []string, _ error) {
			for h, err := range index.Find(ctx, a, number+r.shift()+r.offset, opts...) {
				if err != nil {
					return nil, err
				}
				if h.State != nil && numberOf(h.State) != number {
					return nil, errors.Join(errWrongState, fmt.Errorf("%s has %+v", h.Key, h.State))
				}
				keys = append(keys, h.Key)
			}
			return keys, nil
		}
	}
	return p
}

var errWrongState = errors.New("the state of a hit lacks the indexed value")

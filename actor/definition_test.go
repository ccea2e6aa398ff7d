package actor_test

import (
	"context"
	"errors"
	"io"
	"math/big"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/rpc"
)

type plain struct{ N int }

type hidden struct {
	n int //lint:ignore U1000 it is there to be refused
}

type base struct{ Kept int }

type halfJSON struct{ N int }

func (halfJSON) MarshalJSON() ([]byte, error) { return []byte(`"n"`), nil }

type halfBinary struct{ N int }

func (halfBinary) MarshalBinary() ([]byte, error) { return []byte("n"), nil }

type level int

func (l level) MarshalBinary() ([]byte, error)  { return []byte{byte(l)}, nil }
func (l *level) UnmarshalBinary(b []byte) error { *l = level(b[0]); return nil }

type (
	Head struct{ ID int }
	Tail struct{ ID int }
)

type recursive struct { // refers to itself, which is fine
	Next *recursive
	All  map[string][]recursive
}

// check returns the error in a type's definition.
func check[S any](name string, o actor.Options[S]) error { return actor.Check(actor.NewType(name, o)) }

func state[S any]() error { return check("typ", actor.Options[S]{}) }

func with(f func(t *actor.Type[plain])) error {
	t := actor.NewType("typ", actor.Options[plain]{})
	f(t)
	return actor.Check(t)
}

func nothing[Req, Resp any](context.Context, *plain, Req) (r Resp, err error) { return r, nil }

// Each mistake in a definition has an error that names the type and says what to fix.
func TestDefinitionMistakes(t *testing.T) {
	one, two := errors.New("one"), errors.New("two")
	for name, x := range map[string]struct {
		err  error
		want string // part of the error, besides the type's name; "": no error
	}{
		"fine": {check("typ", actor.Options[struct {
			A recursive
			T time.Time
			M actor.Map[string, recursive]
			L actor.List[[]byte]
			B actor.Blob
			h hidden   `page:"-"`
			C chan int `page:"-"`
			X any
			E struct{}
			I struct {
				N int
				c chan int
			}
			J struct {
				N int
				C chan int `json:"-"`
			}
		}]{Errors: map[uint16]error{0: one, 64534: two}}), ""},
		"no name":     {check("", actor.Options[plain]{}), "a name must be 1 to 64 bytes"},
		"long name":   {check(strings.Repeat("n", 65), actor.Options[plain]{}), "a name must be 1 to 64 bytes"},
		"name with @": {check("@typ", actor.Options[plain]{}), "a name must be"},
		"name with /": {check("a/b", actor.Options[plain]{}), "a name must be"},
		"no struct":   {state[int](), "the state int is not a struct"},
		"pointer":     {state[*plain](), "is not a struct"},
		"page twice": {state[struct {
			A, B int `page:"x"`
		}](), `fields A and B`},
		"page like a field": {state[struct {
			A int
			B int `page:"A"`
		}](), `both have the page name "A"`},
		"reserved page": {state[struct {
			A int `page:"@active"`
		}](), `without / and @: "@active"`},
		"page in a page": {state[struct {
			A int `page:"a/b"`
		}](), "without / and @"},
		"empty page": {state[struct {
			A int `page:""`
		}](), "a page name must be 1 to 128 bytes"},
		"long page": {state[struct {
			G struct {
				A actor.List[int] `page:"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"`
			} `page:"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"`
		}](), "a page name must be 1 to 128 bytes"},
		"channel":  {state[struct{ A chan int }](), "field A of struct { A chan int } cannot be kept: chan int is a chan"},
		"function": {state[struct{ A func() }](), "func() is a func"},
		"channel deeper": {state[struct {
			A map[string][]struct{ C chan int }
		}](), "field C of struct { C chan int }: chan int is a chan"},
		"complex":            {state[struct{ A complex128 }](), "complex128 is a complex128"},
		"interface":          {state[struct{ A io.Reader }](), "io.Reader is an interface"},
		"nothing exported":   {state[struct{ A hidden }](), "has no exported fields"},
		"embedded":           {state[struct{ base }](), "base is embedded"},
		"hidden container":   {state[struct{ m actor.Map[string, int] }](), "is a container but not exported"},
		"container deeper":   {state[struct{ A []actor.List[int] }](), "containers must be fields of the state or"},
		"container in a map": {state[struct{ A actor.Map[string, actor.Blob] }](), "containers must be fields of the state or"},
		"function in a map":  {state[struct{ A actor.Map[string, func()] }](), "func() is a func"},
		"channel in a list":  {state[struct{ A actor.List[chan int] }](), "chan int is a chan"},
		"text alone": {state[struct{ A *big.Float }](),
			"big.Float has no exported fields, so nothing of it would be encoded; use the codec JSON, or add MarshalBinary"},
		"text as a message": {with(func(t *actor.Type[plain]) {
			actor.Handle(t, "do", nothing[big.Float, int])
		}), "the message cannot be sent: big.Float has no"},
		"embedded big integer": {state[struct{ A struct{ *big.Int } }](), "big.Int is embedded in"},
		"big integer":          {state[struct{ A *big.Int }](), ""},
		"text with JSON":       {check("typ", actor.Options[struct{ A *big.Int }]{Codec: actor.JSON}), ""},
		"half JSON": {check("typ", actor.Options[struct{ A []halfJSON }]{Codec: actor.JSON}),
			"halfJSON encodes itself as JSON but cannot decode it"},
		"half JSON as fields": {state[struct{ A halfJSON }](), ""},
		"half binary": {check("typ", actor.Options[struct {
			A actor.Map[string, *halfBinary]
		}]{Codec: actor.Binary}), "halfBinary has only one of MarshalBinary and UnmarshalBinary"},
		"half binary as fields": {state[struct{ A halfBinary }](), "halfBinary encodes itself but cannot decode itself"},
		"two embedded fields of one name": {state[struct {
			A struct {
				Head
				*Tail
			}
		}](), `are encoded as "ID", so one would be lost`},
		"a field hides embedded ones": {state[struct {
			A struct {
				Head
				Tail
				ID string
			}
		}](), `are encoded as "ID", so one would be lost`},
		"a tag like another field": {state[struct {
			A struct {
				B int
				C int `cbor:"B"`
			}
		}](), `are encoded as "B"`},
		"container with fields that are not kept": {state[struct {
			A struct {
				actor.List[int]
				base `page:"-"`
			}
		}](), ""},
		"container with methods":              {state[struct{ A struct{ actor.List[int] } }](), ""},
		"number that encodes itself as a key": {state[struct{ A map[level]int }](), ""},
		"struct that encodes itself as a key": {state[struct{ A map[time.Time]level }](), ""},
		"embedded by a pointer":               {state[struct{ A struct{ *base } }](), "*actor_test.base is embedded in"},
		"swallowed": {state[struct {
			A struct {
				time.Time
				N int
			}
		}](), "time.Time is embedded in struct { time.Time; N int }, and its encoding would replace that of the other fields"},
		"not swallowed":     {state[struct{ A struct{ time.Time } }](), ""},
		"negative replicas": {check("typ", actor.Options[plain]{Replicas: -1}), "neither may be negative"},
		"pinned with replicas": {check("typ", actor.Options[plain]{Pinned: true, Replicas: 3}),
			"pinned keys have one copy, but Replicas is 3"},
		"nil error": {check("typ", actor.Options[plain]{Errors: map[uint16]error{7: nil}}), "error 7 is nil"},
		"error twice": {check("typ", actor.Options[plain]{Errors: map[uint16]error{7: one, 8: one}}),
			`errors 7 and 8 are both "one"`},
		"status": {check("typ", actor.Options[plain]{Errors: map[uint16]error{7: &rpc.HandlerError{HTTPStatus: 200}}}),
			"use 400 to 599"},
		"big error": {check("typ", actor.Options[plain]{Errors: map[uint16]error{64535: one}}), "codes are at most 64534"},
		"method twice": {with(func(t *actor.Type[plain]) {
			actor.Handle(t, "do", nothing[int, int])
			actor.Query(t, "do", nothing[int, int])
		}), `method "do" is defined twice`},
		"no method name": {with(func(t *actor.Type[plain]) { actor.Handle(t, "", nothing[int, int]) }),
			"a method name must be 1 to 128 bytes"},
		"reserved method": {with(func(t *actor.Type[plain]) { actor.Query(t, "@do", nothing[int, int]) }),
			`without spaces, / and @: "@do"`},
		"nil handler": {with(func(t *actor.Type[plain]) {
			actor.Handle[plain, int, int](t, "do", nil)
		}), `method "do" has no handler`},
		"channel in a message": {with(func(t *actor.Type[plain]) {
			actor.Handle(t, "do", nothing[chan int, int])
		}), `method "do": the message cannot be sent: chan int`},
		"function in an answer": {with(func(t *actor.Type[plain]) {
			actor.Query(t, "do", nothing[int, []func()])
		}), `method "do": the answer cannot be sent: func()`},
		"hidden answer": {with(func(t *actor.Type[plain]) { actor.Query(t, "do", nothing[int, hidden]) }),
			"has no exported fields"},
		"container in an answer": {with(func(t *actor.Type[plain]) {
			actor.Query(t, "do", nothing[int, actor.List[int]])
		}), `method "do": the answer`},
	} {
		t.Run(name, func(t *testing.T) {
			switch {
			case x.want == "" && x.err != nil:
				t.Errorf("refused: %v", x.err)
			case x.want == "":
			case x.err == nil:
				t.Error("not noticed")
			case !strings.Contains(x.err.Error(), x.want) || !strings.HasPrefix(x.err.Error(), `actor type "`):
				t.Errorf("%v\ndoes not say %q", x.err, x.want)
			}
		})
	}
}

// The host of a member refuses two types with the same name, and types with the name of a built-in
// one.
func TestTypeNamesCollide(t *testing.T) {
	a, b := actor.NewType("same", actor.Options[plain]{}), actor.NewType("same", actor.Options[struct{}]{})
	wrong, kv := actor.NewType("x", actor.Options[int]{}), actor.NewType("kv", actor.Options[plain]{})
	for want, types := range map[string][]actor.Registered{
		`"same" is registered twice`: {a, b}, `actor type "x": the state int`: {a, wrong}, `"kv" is registered twice`: {kv},
	} {
		if h, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: types}); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%v gives %v, %v", want, h, err)
		}
	}
}

// A type variable that is not set is refused.
func TestTypeThatIsNotMade(t *testing.T) {
	for _, typ := range []actor.Registered{nil, (*actor.Type[plain])(nil), &actor.Type[plain]{}} {
		if err := actor.Check(typ); err == nil {
			t.Errorf("%#v is a type", typ)
		}
		if _, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ}}); err == nil {
			t.Errorf("a member starts with %#v", typ)
		}
	}
}

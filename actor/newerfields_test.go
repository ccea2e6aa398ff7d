package actor_test

import (
	"context"
	"errors"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// The lines of an order in two programs.
type (
	plainLine struct{ Count int }
	notedLine struct {
		Count int
		Note  string
	}
)

// orderOf has its lines in a field and in a container.
type orderOf[L any] struct {
	Lines  []L
	ByShop actor.Map[string, struct{ Lines []L }]
}

type linesProgram[L any] struct {
	typ                 *actor.Type[orderOf[L]]
	setField, setInShop *actor.Method[[]L, actor.None]
}

func newLinesProgram[L any]() (p linesProgram[L]) {
	p.typ = actor.NewType("order", actor.Options[orderOf[L]]{})
	p.setField = actor.Handle(p.typ, "field", func(_ context.Context, s *orderOf[L], lines []L) (actor.None, error) {
		s.Lines = lines
		return actor.None{}, nil
	})
	p.setInShop = actor.Handle(p.typ, "shop", func(_ context.Context, s *orderOf[L], lines []L) (actor.None, error) {
		s.ByShop.Set("shop", struct{ Lines []L }{lines})
		return actor.None{}, nil
	})
	return p
}

func TestFormerProgramLosesNoFieldOfAnElement(t *testing.T) {
	plain, noted := newLinesProgram[plainLine](), newLinesProgram[notedLine]()
	testenv.VirtualTime(t, func(t *testing.T) {
		var next actor.Registered = plain.typ
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) { c.Types = []actor.Registered{next} }})
		deploy := func(typ actor.Registered, members ...int) {
			next = typ
			for _, i := range members {
				c.Stop(i)
				c.Restart(i)
				c.Settle()
			}
		}
		owner := c.Owner("order", "k")
		wantWrite := func(want error, lines ...plainLine) {
			t.Helper()
			for _, m := range []*actor.Method[[]plainLine, actor.None]{plain.setField, plain.setInShop} {
				if _, err := m.Ask(t.Context(), c, "k", lines); !errors.Is(err, want) {
					t.Errorf("%v: got %v, want %v", lines, err, want)
				}
			}
		}
		writeNotes := func() {
			for _, m := range []*actor.Method[[]notedLine, actor.None]{noted.setField, noted.setInShop} {
				must(m.Ask(t.Context(), c, "k", []notedLine{{1, "gift"}, {2, ""}}))
			}
		}
		deploy(noted.typ, owner)
		writeNotes()
		c.Stop(owner) // the former program takes the key
		wantWrite(rpc.ErrUnavailable, plainLine{5}, plainLine{2})
		wantWrite(nil, plainLine{6}, plainLine{1}) // only the line without a note has changed
		wantWrite(rpc.ErrUnavailable, plainLine{6}, plainLine{5})
		wantWrite(nil, plainLine{6}) // a line may be removed

		c.Restart(owner)
		c.Settle()
		deploy(noted.typ, (owner+1)%3, (owner+2)%3)
		writeNotes()
		deploy(plain.typ, owner) // this rollout removes the field
		wantWrite(nil, plainLine{5}, plainLine{2})
	})
}

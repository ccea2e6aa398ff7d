package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/syncx"
)

// The message of the type "basket" in the programs with the schema versions 0 and 1. Its sender says in
// IsNew whether it has set a new field, so a handler can tell if one was dropped.
type (
	oldBasket struct {
		IsNew bool
		Items []struct{ Price int }
	}
	newBasket struct {
		IsNew  bool
		Items  []newItem
		DryRun bool
		Limit  *int    // if it points to 0, it looks unset
		ID     [4]byte // it always looks set
	}
	newItem struct {
		Price int
		Gift  string
	}
)

// A basket is the message in either program.
type basket interface{ isWhole() bool }

func (b oldBasket) isWhole() bool { return !b.IsNew }
func (b newBasket) isWhole() bool { return b.IsNew == b.setsNewField() }

func (b newBasket) setsNewField() bool {
	return b.DryRun || b.Limit != nil || b.ID != [4]byte{} || b.Items[0].Gift != ""
}

func drawBasket(r *rand.Rand) newBasket {
	b := newBasket{Items: []newItem{{Price: r.IntN(2)}}}
	switch r.IntN(6) {
	case 0:
		b.DryRun = true
	case 1:
		b.Limit = new(0)
	case 2:
		b.ID[r.IntN(len(b.ID))] = 1
	case 3:
		b.Items[0].Gift = "card"
	}
	b.IsNew = b.setsNewField()
	return b
}

// defineBaskets returns the type with the message B. Its method forward sends that on to another key.
func defineBaskets[B basket](w *world) (_ actor.Registered, buy, forward *actor.Method[B, actor.None]) {
	typ := actor.NewType("basket", actor.Options[struct{}]{})
	check := func(_ context.Context, _ *struct{}, b B) (actor.None, error) {
		if !b.isWhole() {
			w.found.add("fields", "a handler has run without a field that was set: %+v", b)
		}
		return actor.None{}, nil
	}
	buy = actor.Handle(typ, "buy", check)
	forward = actor.Handle(typ, "forward", func(ctx context.Context, s *struct{}, b B) (actor.None, error) {
		check(ctx, s, b)
		return actor.None{}, actor.Send(ctx, buy, "after "+actor.Current(ctx).Key(), b)
	})
	return typ, buy, forward
}

func (w *world) basketType(schema int) (typ actor.Registered) {
	if schema == 0 {
		typ, _, _ = defineBaskets[oldBasket](w)
	} else {
		typ, _, _ = defineBaskets[newBasket](w)
	}
	return typ
}

// sendBaskets calls with the new program until ctx ends, whichever the members have. Only a call that
// sets a new field may be refused.
func (f *featureRun) sendBaskets(ctx context.Context) {
	const keys = 6
	w := &worker{f: f, rnd: rand.New(rand.NewPCG(f.script.Seed, 3000))}
	_, buy, forward := defineBaskets[newBasket](f.world)
	for syncx.Sleep(ctx, f.script.WorkerPause*time.Duration(1+w.rnd.IntN(4))) {
		n := f.node(w.rnd.Int())
		if n == nil {
			continue
		}
		w.key = fmt.Sprint("basket", w.rnd.IntN(keys))
		b, method := drawBasket(w.rnd), pick(w.rnd, buy, forward)
		if b.IsNew && f.script.hasStep(Canary) { // its rollback would leave a dead letter
			method = buy
		}
		err := w.call(n, method.Name(), func(ctx context.Context, a actor.Asker) error {
			_, err := method.Ask(ctx, a, w.key, b)
			if code := calls.AppCode(err); b.IsNew && (code == protocol.AppUnavailable || code == protocol.AppBadBody) {
				return nil
			}
			return err
		})
		if calls.AppCode(err) == protocol.AppBadBody {
			f.found.add("fields", "%+v sets nothing new, and was refused: %v", b, err)
		}
	}
}

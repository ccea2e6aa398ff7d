package whole

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"

	"chainmail"
	"chainmail/actor"
	"chainmail/rpc"
)

const tillType = "till"

// till counts its sales, and answers each with its number. So a sale that runs twice has two
// numbers.
type till struct{ Sales int }

// tillProgram is the type till with one version of its message.
type tillProgram struct {
	typ     actor.Registered
	message func(cents int) any
	sell    func(ctx context.Context, a actor.Asker, key string, cents int, once rpc.Option) (int, error)
}

// The versions of the message. Any two differ in added, removed or reordered fields.
type (
	plainSale  struct{ Cents int }
	tippedSale struct{ Tip, Cents int }
	notedSale  struct {
		Cents int
		Note  string
	}
	listedSale[Item any] struct {
		Items []Item
		Cents int
	}
)

var tills = [...]tillProgram{
	newTillProgram(func(n int) plainSale { return plainSale{n} }),
	newTillProgram(func(n int) tippedSale { return tippedSale{n % 2, n} }),
	newTillProgram(func(n int) notedSale { return notedSale{n, "thanks"} }),
	newTillProgram(func(n int) listedSale[plainSale] { return listedSale[plainSale]{[]plainSale{{n}}, n} }),
	newTillProgram(func(n int) listedSale[tippedSale] { return listedSale[tippedSale]{[]tippedSale{{1, n}}, n} }),
}

func newTillProgram[M any](message func(cents int) M) tillProgram {
	typ := actor.NewType(tillType, actor.Options[till]{})
	sell := actor.Handle(typ, "sell", func(_ context.Context, t *till, _ M) (int, error) {
		t.Sales++
		return t.Sales, nil
	})
	return tillProgram{
		typ:     typ,
		message: func(cents int) any { return message(cents) },
		sell: func(ctx context.Context, a actor.Asker, key string, cents int, once rpc.Option) (int, error) {
			return sell.Ask(ctx, a, key, message(cents), once)
		},
	}
}

// till returns the program that the seed has drawn for the members with a schema version.
func (w *world) till(schema int) tillProgram {
	return tills[rand.New(rand.NewPCG(w.script.Seed, 5)).Perm(len(tills))[schema]]
}

// sale is a request with an idempotency key.
type sale struct {
	id     string
	cents  int
	body   any // if it is sent over HTTP; otherwise nil
	began  phase
	number int // its first answer; 0 until it has one
}

// sell makes a new sale, and repeats one. The repeat must get the first answer, whichever programs
// the caller and the member have. Another amount with the same idempotency key must be refused.
func (w *worker) sell(n *chainmail.Node) {
	w.n++
	s := &sale{id: fmt.Sprint("sale", w.n), cents: w.n, began: w.f.phase()}
	if w.rnd.IntN(2) == 0 {
		s.body = w.f.till(w.rnd.IntN(2)).message(s.cents)
	}
	var err error
	if s.number, err = w.sendSale(n, s); err == nil {
		w.sales = append(w.sales, s)
	}
	if len(w.sales) == 0 {
		return
	}
	s = pick(w.rnd, w.sales...)
	number, err := w.sendSale(n, s)
	isWrong := err == nil && number != s.number || errors.Is(err, rpc.ErrRejected)
	if isWrong && !w.f.lostSince(s.began) {
		w.f.found.add("repeated", "the repeat of %s of till/%s: got %d, %v, want %d",
			s.id, w.key, number, err, s.number)
	}
	if _, err := w.sendSale(n, &sale{id: s.id, cents: -s.cents}); err == nil && !w.f.lostSince(s.began) {
		w.f.found.add("repeated", "%s of till/%s was accepted with another amount", s.id, w.key)
	}
}

// sendSale sends a sale over HTTP, or from a Go caller with one of the two programs.
func (w *worker) sendSale(n *chainmail.Node, s *sale) (number int, err error) {
	err = w.call(n, "sell", func(ctx context.Context, a actor.Asker) (err error) {
		if s.body == nil {
			number, err = w.f.till(w.rnd.IntN(2)).sell(ctx, a, w.key, s.cents, rpc.WithIdempotencyKey(s.id))
			return err
		}
		r := newHTTPCall(ctx, tillType, w.key, "sell", s.body)
		r.Header.Set("Idempotency-Key", s.id)
		answer := serveRequest(n, r)
		switch answer.Code {
		case http.StatusOK:
			return json.Unmarshal(answer.Body.Bytes(), &number)
		case http.StatusBadRequest, http.StatusConflict:
			return fmt.Errorf("%w: %.200s", rpc.ErrRejected, answer.Body)
		}
		return fmt.Errorf("status %d: %.200s", answer.Code, answer.Body)
	})
	return number, err
}

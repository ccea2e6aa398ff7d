package whole

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/actors/dedup"
	"chainmail/rpc"
)

const idempotentType = "idempotent"

// callCounter is the state of the type "idempotent". It only makes the key exist.
type callCounter struct{ Calls int }

// receipt is the answer to a call. Each run of a handler has its own number, so a call that runs twice has two.
type receipt struct {
	Number  int
	Padding []byte // a few such answers are more than an actor can keep
}

var lastReceipt atomic.Int64

// erasingValues divides the values of the calls that erase their key. They are rare, so that most repeats get answers.
const erasingValues = 41

// countCall is the handler. The value of the message decides whether it also deletes or erases the key, or lets
// it expire.
func countCall(ctx context.Context, t *callCounter, value int) receipt {
	t.Calls++
	switch {
	case value%erasingValues == 0:
		actor.Current(ctx).Erase()
	case value%7 == 0:
		actor.Current(ctx).Delete()
	case value%7 == 1:
		actor.ExpireAt(ctx, actor.Now(ctx).Add(time.Second))
	}
	paddings := [...]int{0, 0, 0, dedup.MaxKeptOutcomeBytes / 3, dedup.MaxOutcomeBytes}
	return receipt{int(lastReceipt.Add(1)), make([]byte, paddings[uint(value)%uint(len(paddings))])}
}

// idempotentProgram is the type "idempotent" with one version of its message.
type idempotentProgram struct {
	typ     actor.Registered
	message func(value int) any
	count   func(ctx context.Context, a actor.Asker, key string, value int, once rpc.Option) (receipt, error)
}

// The versions of the message. They differ in fields that are not set; fields.go sets some.
type (
	baseMessage      struct{ Value int }
	prependedMessage struct{ Extra, Value int }
	appendedMessage  struct {
		Value int
		Note  string
	}
	nestedMessage[Item any] struct {
		Items []Item
		Value int
	}
)

var idempotentPrograms = [...]idempotentProgram{
	newIdempotentProgram(func(n int) baseMessage { return baseMessage{n} }),
	newIdempotentProgram(func(n int) prependedMessage { return prependedMessage{Value: n} }),
	newIdempotentProgram(func(n int) appendedMessage { return appendedMessage{Value: n} }),
	newIdempotentProgram(func(n int) nestedMessage[baseMessage] {
		return nestedMessage[baseMessage]{[]baseMessage{{n}}, n}
	}),
	newIdempotentProgram(func(n int) nestedMessage[prependedMessage] {
		return nestedMessage[prependedMessage]{[]prependedMessage{{Value: n}}, n}
	}),
}

func newIdempotentProgram[M any](message func(value int) M) idempotentProgram {
	typ := actor.NewType(idempotentType, actor.Options[callCounter]{})
	count := actor.Handle(typ, "count", func(ctx context.Context, t *callCounter, m M) (receipt, error) {
		return countCall(ctx, t, int(reflect.ValueOf(m).FieldByName("Value").Int())), nil
	})
	return idempotentProgram{
		typ:     typ,
		message: func(value int) any { return message(value) },
		count: func(ctx context.Context, a actor.Asker, key string, value int, once rpc.Option) (receipt, error) {
			return count.Ask(ctx, a, key, message(value), once)
		},
	}
}

// idempotentProgram returns the program that the seed has drawn for the members with a schema version.
// A rollout may add fields or remove some. With both, the later program would be refused.
func (w *world) idempotentProgram(schema int) idempotentProgram {
	r := rand.New(rand.NewPCG(w.script.Seed, 5))
	pair := pick(r, [2]int{0, 1}, [2]int{0, 2}, [2]int{3, 4})
	return idempotentPrograms[pair[(schema+r.IntN(2))%2]]
}

// keyedCall is a request with an idempotency key.
type keyedCall struct {
	id     string
	value  int
	isHTTP bool // otherwise a Go caller sends it
	began  phase
	number int // of its first receipt; 0 until it has one
}

// repeatCall makes a new call, and repeats one. The repeat must get the first answer, whichever programs the
// caller and the member have, and wherever the outcome is by now. No program must be able to use its
// idempotency key for another value. After an erasure, the repeat may be refused, but must not run.
func (w *worker) repeatCall(n *chainmail.Node) {
	w.n++
	s := &keyedCall{id: fmt.Sprint("call", w.n), value: w.n, isHTTP: w.rnd.IntN(2) == 0, began: w.f.phase()}
	if s.value%erasingValues == 0 {
		w.lastErasure = s.value
	}
	var err error
	s.number, err = w.sendKeyedCall(n, s, w.rnd.IntN(2))
	if err == nil {
		w.keyedCalls = append(w.keyedCalls, s)
	}
	if len(w.keyedCalls) == 0 {
		return
	}
	s = pick(w.rnd, w.keyedCalls...)
	number, err := w.sendKeyedCall(n, s, w.rnd.IntN(2))
	mayBeErased := s.value < w.lastErasure
	isWrong := err == nil && number != s.number || errors.Is(err, rpc.ErrRejected) && !mayBeErased
	if isWrong && !w.f.lostSince(s.began) {
		w.f.found.add("repeated", "the repeat of %s of idempotent/%s: got %d, %v, want %d",
			s.id, w.key, number, err, s.number)
	}
	other := &keyedCall{id: s.id, value: -s.value, isHTTP: w.rnd.IntN(2) == 0}
	if _, err := w.sendKeyedCall(n, other, w.rnd.IntN(2)); err == nil && !w.f.lostSince(s.began) {
		w.f.found.add("repeated", "%s of idempotent/%s was accepted with another value", s.id, w.key)
	}
	// If its outcome was lost, either call above has run, and erased the answers of all calls so far.
	if s.value%erasingValues == 0 && w.f.lostSince(s.began) {
		w.lastErasure = w.n + 1
	}
}

// sendKeyedCall sends a call with the message of one of the two programs, and returns the number of its receipt.
func (w *worker) sendKeyedCall(n *chainmail.Node, s *keyedCall, schema int) (int, error) {
	var got receipt
	p := w.f.idempotentProgram(schema)
	err := w.call(n, "count", func(ctx context.Context, a actor.Asker) (err error) {
		if !s.isHTTP {
			got, err = p.count(ctx, a, w.key, s.value, rpc.WithIdempotencyKey(s.id))
			return err
		}
		r := newHTTPCall(ctx, idempotentType, w.key, "count", p.message(s.value))
		r.Header.Set("Idempotency-Key", s.id)
		answer := serveRequest(n, r)
		switch answer.Code {
		case http.StatusOK:
			return json.Unmarshal(answer.Body.Bytes(), &got)
		case http.StatusBadRequest, http.StatusConflict:
			return fmt.Errorf("%w: %.200s", rpc.ErrRejected, answer.Body)
		}
		return fmt.Errorf("status %d: %.200s", answer.Code, answer.Body)
	})
	return got.Number, err
}

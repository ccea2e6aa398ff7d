package calls

import (
	"cmp"
	"fmt"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

// An error keeps its class when a handler passes it on to its caller, unless the class would then claim
// too much.
func TestClassesSurviveAHandler(t *testing.T) {
	for _, class := range rpc.Classes() {
		for _, sideEffects := range []bool{false, true} {
			want := class
			switch {
			case class.NoEffect() && sideEffects:
				want = rpc.ErrFailed
			case class == rpc.ErrClosed:
				want = rpc.ErrUnavailable
			}
			body := PassOn(fmt.Errorf("nested: %w", &rpc.Error{Class: class}), sideEffects)
			r := protocol.Result{Code: protocol.CodeApp, AppCode: protocol.AppFailed, Body: body, HasSideEffects: sideEffects}
			if got := rpc.ClassOf(ResultError(protocol.Key{}, "m", &r)); got != want {
				t.Errorf("%s with side effects %t: got %s, want %s", class, sideEffects, got, want)
			}
		}
	}
}

// A result with side effects never becomes an error that promises that nothing happened.
func TestSideEffectsAreNeverDenied(t *testing.T) {
	for o := range outcomes {
		r := protocol.Result{Code: cmp.Or(o.code, protocol.CodeApp), AppCode: o.app, HasSideEffects: true}
		if err := ResultError(protocol.Key{}, "m", &r); hadNoEffect(err) {
			t.Errorf("%+v: got %v", o, err)
		}
	}
}

// A late attempt may still run after a refusal, so the caller must not act on that error.
func TestRefusalDoesNotHideALostAttempt(t *testing.T) {
	e := new(exchange)
	e.IdempotencyKey = "k"
	e.IsRepeat = true
	e.result = protocol.Result{Code: protocol.CodeApp, AppCode: protocol.AppUnavailable}
	err := e.final(ResultError(e.Key, "add", &e.result))
	if rpc.ClassOf(err) != rpc.ErrUnknownOutcome || AppCode(err) != 0 {
		t.Errorf("got %v with the code %d, want an unknown outcome without a code", err, AppCode(err))
	}
}

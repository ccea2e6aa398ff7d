package peer

import (
	"context"
	"errors"
	"strings"
	"testing"

	"chainmail/internal/msgpack"
)

type greeting struct{ Member string }

func (g greeting) Subject() string { return g.Member }

var greet = Request[greeting, string]{Kind: 1, Name: "greet", From: Listed | Subject}

func newMux() *Mux {
	m := new(Mux)
	greet.Handle(m, func(_ context.Context, g greeting) (string, error) { return "hello " + g.Member, nil })
	return m
}

// Keys are arbitrary bytes, so strings need not be UTF-8.
func TestCallCarriesAnyString(t *testing.T) {
	if got, err := greet.Call(t.Context(), newMux().Answer, greeting{"\xff"}); err != nil || got != "hello \xff" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestOtherVersionsGetErrors(t *testing.T) {
	_, query := Request[int, string]{Kind: 1}.Call(t.Context(), newMux().Answer, 5)
	_, answer := Request[greeting, int]{Kind: 1}.Call(t.Context(), newMux().Answer, greeting{})
	_, kind := Request[None, None]{Kind: 2}.Call(t.Context(), newMux().Answer, None{})
	for _, err := range []error{query, answer, kind} {
		if err == nil || !strings.Contains(err.Error(), "same version") {
			t.Errorf("got %v, want an error that asks for the versions", err)
		}
	}
}

func TestAuthorize(t *testing.T) {
	about := func(member string) []byte { return msgpack.Marshal(greeting{member}) }
	for name, x := range map[string]struct {
		sender  string
		roles   Role
		kind    uint8
		payload []byte
		want    error
	}{
		"listed":         {"a", Listed, 1, about("b"), nil},
		"about itself":   {"a", 0, 1, about("a"), nil},
		"about another":  {"a", Server | Voter, 1, about("b"), ErrDenied},
		"about nobody":   {"", 0, 1, about(""), ErrDenied},
		"undecodable":    {"a", 0, 1, append(about("a"), 0), ErrDenied},
		"unknown kind":   {"a", 0, 2, about("a"), ErrDenied},
		"a newer member": {"a", Listed, 2, nil, nil},
	} {
		if err := newMux().Authorize(x.sender, x.roles, x.kind, x.payload); !errors.Is(err, x.want) {
			t.Errorf("%s: got %v, want %v", name, err, x.want)
		}
	}
}

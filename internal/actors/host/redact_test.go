package host

import (
	"errors"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

func TestHiddenTexts(t *testing.T) {
	h := &Host{keys: newKeyPatterns([]string{"book", "a.b"})}
	hash := func(typ, name string) string { return protocol.Key{Type: typ, Name: name}.Hashed() }
	alice := protocol.Key{Type: "book", Name: "Alice B."}
	for _, c := range []struct {
		key        protocol.Key
		text, want string
	}{
		{alice, "no account of Alice B.", "no account of " + hash("book", "Alice B.")[len("book/"):]},
		{alice, "add of book/Alice B. panicked: x", "add of " + hash("book", "Alice B.") + " panicked: x"},
		{alice, (&rpc.Error{Class: rpc.ErrNotFound, Method: "get", Type: "a.b", Key: "Bob D.", Text: "not found"}).Error(),
			"get " + hash("a.b", "Bob D.") + ": not found"},
		{alice, (&rpc.Error{Class: rpc.ErrUnavailable, Method: "pay: add", Type: "a.b", Key: "Bob D.", Version: 7, Text: "late"}).Error(),
			"pay: add " + hash("a.b", "Bob D.") + ": unavailable: late (placement version 7)"},
		{alice, "ask cycle: book/a asks book/b, which waits ([book/b a.b/c])",
			"ask cycle: " + hash("book", "a") + " asks " + hash("book", "b") +
				", which waits ([" + hash("book", "b") + " " + hash("a.b", "c") + "])"},
		{alice, "open /notebook/x: handbook/x, a-b/x", "open /notebook/x: handbook/x, a-b/x"},
		{protocol.Key{Type: "book", Name: "1"}, "index out of range [1] with length 1", "index out of range [1] with length 1"},
		{protocol.Key{Type: "book", Name: "1"}, "book/1 has ended", hash("book", "1") + " has ended"},
		{protocol.Key{Type: "book", Name: "#0123456789abcdeX"}, "book/#0123456789abcdeX has ended",
			hash("book", "#0123456789abcdeX") + " has ended"},
	} {
		i := &instance{h: h, key: c.key}
		if got := i.redact(errors.New(c.text)); got != c.want {
			t.Errorf("%s: %q\ngives %q\nwant  %q", c.key, c.text, got, c.want)
		}
	}
}

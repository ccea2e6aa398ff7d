package actor_test

import (
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/topic"
)

// checkEverywhere checks a T in each place where values are encoded. want is a part of the error,
// or "" if T is fine.
func checkEverywhere[T any](t *testing.T, want string) {
	t.Helper()
	for place, err := range map[string]error{
		"field":          state[struct{ A T }](),
		"deep field":     state[struct{ A map[string][]*T }](),
		"map entry":      state[struct{ A actor.Map[string, T] }](),
		"list element":   state[struct{ A actor.List[T] }](),
		"message":        with(func(t *actor.Type[plain]) { actor.Handle(t, "do", nothing[T, int]) }),
		"answer":         with(func(t *actor.Type[plain]) { actor.Query(t, "do", nothing[int, T]) }),
		"event":          actor.Check(topic.New[T]("events", topic.Options{})),
		"CheckEncodable": host.CheckEncodable(reflect.TypeFor[T]()),
	} {
		wantMistake(t, place, err, want)
	}
}

func wantMistake(t *testing.T, what string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got the error %v, want %q", what, err, want)
	}
}

func TestNoFieldBecomesZeroSilently(t *testing.T) {
	type login struct {
		Name string
		Hash string `json:"-"`
	}
	checkEverywhere[login](t, "add `cbor:\"Hash\"` to keep it")
	checkEverywhere[struct{ Name, hash string }](t, "is not exported, so it would become zero")
	checkEverywhere[struct {
		Name string
		int
	}](t, "is not exported, so it would become zero")
	checkEverywhere[struct {
		Head
		ID string
	}](t, "one would be lost")
	checkEverywhere[struct {
		Kept    string `json:"-" cbor:"kept"`
		Cache   string `json:"-" page:"-"`
		Omitted string `cbor:"-"`
		cache   string `page:"-"`
		mu      sync.Mutex
		Proto   *durationpb.Duration
	}](t, "")

	wantMistake(t, "unexported field of a state", state[struct{ balance int }](), "is not exported")
	wantMistake(t, "JSON", check("typ", actor.Options[struct{ A login }]{Codec: actor.JSON}), "remove the tag")
	_, err := actor.CBOR.Marshal(&[]any{login{}})
	wantMistake(t, "value in an interface", err, "field Hash")

	type embedsBinary struct {
		time.Time
		N int
	}
	type embedsProto struct {
		*durationpb.Duration
		N int
	}
	const replaced = "would replace that of the other fields"
	wantMistake(t, "Binary", check("typ", actor.Options[struct{ A embedsBinary }]{Codec: actor.Binary}), replaced)
	wantMistake(t, "Protobuf", check("typ", actor.Options[struct{ A embedsProto }]{Codec: actor.Protobuf}), replaced)
}

func TestPageTagInsidePageIsRefused(t *testing.T) {
	type session struct {
		Token string `page:"-"`
	}
	wantMistake(t, "nested tag", state[struct{ A session }](), "would be stored in spite of")
}

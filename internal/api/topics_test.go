package api

import (
	"bufio"
	"context"
	"errors"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/rpc"
	"chainmail/topic"
)

// A browser resumes with the ID of its last event. An event that JSON cannot express does not stop it.
func TestTopicStreamResumes(t *testing.T) {
	numbers := topic.New[float64]("numbers", topic.Options{Partitions: 1})
	c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Replicas: 1, Types: []actor.Registered{numbers}})
	if err := numbers.PublishBatch(t.Context(), c, []topic.Record[float64]{{Value: 1}, {Value: math.NaN()}, {Value: 3}}); err != nil {
		t.Fatal(err)
	}
	s := NewServer(c.Any(), Options{})
	web := httptest.NewServer(s)
	defer web.Close()
	defer s.Close()
	get := func(id string) *http.Response {
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, web.URL+readTopic.At("numbers").Path(), nil)
		r.Header.Set(lastEventHeader, id)
		response, err := web.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		return response
	}
	var e sentEvent
	for _, want := range []string{`"value":1`, `"value":null,"error"`, `"value":3`} {
		r := get(e.id)
		in := bufio.NewReader(r.Body)
		readEvent(in) // has only the offsets
		e, _ = readEvent(in)
		if r.Body.Close(); !strings.Contains(e.data, want) {
			t.Fatalf("got %+v, want %s", e, want)
		}
	}
	for id, want := range map[string]int{
		"0:4": http.StatusUnprocessableEntity, "1:0": http.StatusUnprocessableEntity, "0:1,0:2": http.StatusBadRequest,
	} {
		r := get(id)
		if r.Body.Close(); r.StatusCode != want {
			t.Errorf("from %s: got status %d, want %d", id, r.StatusCode, want)
		}
	}
}

// The first attempt may be on its way to a member whose interceptor lets it pass.
func TestRefusedRepeatOfPublishIsUnknown(t *testing.T) {
	numbers := topic.New[float64]("numbers", topic.Options{Partitions: 1})
	refuse := func(context.Context, rpc.Message, func(context.Context) error) error {
		return errors.New("not now")
	}
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev", Types: []actor.Registered{numbers},
		Incoming: []rpc.Interceptor{refuse}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	s := NewServer(n, Options{})
	defer s.Close()
	for attempt, want := range map[string]string{"first 0s": "handler-failed", "repeat 1ms": "unknown-outcome"} {
		r := httptest.NewRequest(http.MethodPost, "http://localhost"+Publish.At("numbers").Path(), strings.NewReader(`[{"value":1}]`))
		r.Header.Set(attemptHeader, attempt)
		w := httptest.NewRecorder()
		if s.ServeHTTP(w, r); !strings.Contains(w.Body.String(), `"`+want+`"`) {
			t.Errorf("%s: got %s, want %s", attempt, w.Body, want)
		}
	}
}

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
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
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

// firstEvents returns the status and the events of a stream that a browser resumes with an ID, until it is idle.
func firstEvents(t *testing.T, n *chainmail.Node, query, id string) (status int, all []sentEvent) {
	s, w := NewServer(n, Options{}), httptest.NewRecorder()
	defer s.Close()
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+readTopic.At("numbers").Path()+query, nil)
	r.Header.Set(lastEventHeader, id)
	s.ServeHTTP(w, r)
	for in := bufio.NewReader(w.Body); ; {
		e, err := readEvent(in)
		if err != nil {
			return w.Code, all
		}
		all = append(all, e)
	}
}

func TestTopicStreamOutlastsRestoreAndOutage(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		numbers := topic.New[int]("numbers", topic.Options{Partitions: 1})
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{numbers}})
		n := c.Node(0)
		publish := func(values ...int) error {
			return numbers.PublishBatch(t.Context(), n, mapSlice(values, func(v int) topic.Record[int] { return topic.Record[int]{Value: v} }))
		}
		err := publish(1)
		saved, saveErr := member.Of(n).ReadSnapshot(t.Context(), raw.SnapshotQuery{})
		if err := errors.Join(err, saveErr, publish(2, 3)); err != nil {
			t.Fatal(err)
		}
		if _, got := firstEvents(t, n, "?from=end", ""); got[0].kind != progressEvent || got[0].id != "0:3" {
			t.Errorf("got %+v, want the position in an event that Firefox dispatches", got[0])
		}

		_, err = restoretest.Run(t.Context(), n, saved.Keys, restore.Options{Overwrite: true})
		if err := errors.Join(err, publish(4, 5, 6)); err != nil {
			t.Fatal(err)
		}
		_, got := firstEvents(t, n, "?from=end", "0:3")
		if got[0].kind != resetEvent || got[0].id != "0:1" || got[0].problem().Code != "compacted" || !strings.Contains(got[1].data, `"value":4`) {
			t.Errorf("got %+v, want a reset, and then the first event after the restore", got[:2])
		}

		c.Kill(1, 2)
		if status, got := firstEvents(t, n, "?from=end", ""); status != http.StatusOK || len(got) != 1 || got[0].kind != "problem" {
			t.Errorf("got the status %d and %+v, want a problem after which an EventSource reconnects", status, got)
		}
	})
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

package api

import (
	"fmt"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// flushRecorder records when each flush has sent what.
type flushRecorder struct {
	*httptest.ResponseRecorder
	began   time.Time
	flushes []string
}

func (r *flushRecorder) Flush() {
	r.flushes = append(r.flushes, fmt.Sprint(time.Since(r.began), " ", r.Body))
	r.Body.Reset()
}

func TestEventsShareFlushes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := &flushRecorder{ResponseRecorder: httptest.NewRecorder(), began: time.Now()}
		out := &eventWriter{w: w}
		for _, text := range []string{"a", "b", "c"} {
			out.write([]byte(text))
			out.setHeartbeat([]byte("after-" + text))
		}
		time.Sleep(11 * time.Second)
		out.write([]byte("half")) // no heartbeat may come before the other half
		time.Sleep(time.Minute)
		out.write([]byte("rest"))
		out.setHeartbeat([]byte("after-rest"))
		time.Sleep(6 * time.Second)
		out.write([]byte("d"))
		out.write([]byte("left to net/http"))
		out.close()
		time.Sleep(time.Minute)
		want := []string{"0s a", "1ms bc", "5.001s after-c", "10.001s after-c", "11s half", "1m11s rest", "1m16s after-rest", "1m17s d"}
		if !slices.Equal(w.flushes, want) {
			t.Errorf("got the flushes %q, want %q", w.flushes, want)
		}
	})
}

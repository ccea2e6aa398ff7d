package load

import (
	"bytes"
	"encoding/json"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// recorder counts the calls of each key. A call takes a millisecond.
type recorder struct {
	mu         sync.Mutex
	puts, gets map[string]int
	err        error
}

func (r *recorder) count(calls map[string]int, key string) error {
	time.Sleep(time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	calls[key]++
	return r.err
}

func (r *recorder) Put(key string, _ []byte) error { return r.count(r.puts, key) }
func (r *recorder) Get(key string) error           { return r.count(r.gets, key) }

// serve runs a turn of one second on a store with 100 keys, whose calls return failure.
func serve(t *testing.T, turn Turn, failure error) (r *recorder, values map[string]float64, err error) {
	synctest.Test(t, func(*testing.T) {
		r = &recorder{puts: map[string]int{}, gets: map[string]int{}, err: failure}
		turn.Length = time.Second
		request, _ := json.Marshal(turn)
		var answer bytes.Buffer
		err = (&Store{Go: r, Keys: 100}).Serve(bytes.NewReader(request), &answer)
		json.Unmarshal(answer.Bytes(), &values)
	})
	return r, values, err
}

func TestTurnsCallTheirKeys(t *testing.T) {
	r, values, err := serve(t, Turn{Choice: Fresh, Writes: 1, InFlight: 2}, nil)
	if err != nil || len(r.puts) != 2000 || len(r.gets) > 0 || r.puts[Key(99)] > 0 || values["rate"] != 2000 {
		t.Errorf("got puts of %d keys, gets of %d, %v and the error %v; want puts of 2000 new keys", len(r.puts), len(r.gets), values, err)
	}
	r, _, _ = serve(t, Turn{PerSecond: 5000}, nil)
	if len(r.gets) != 100 || len(r.puts) > 0 {
		t.Errorf("got gets of %d keys and puts of %d, want gets of all 100", len(r.gets), len(r.puts))
	}
	r, _, _ = serve(t, Turn{Choice: Skewed, InFlight: 10}, nil)
	if hottest := r.gets[Key(0)]; hottest < 1500 || hottest > 2300 {
		t.Errorf("the hottest key got %d of 10000 calls, want about 1890", hottest)
	}
}

func TestFailedCallEndsTheTurns(t *testing.T) {
	failure := errors.New("unavailable")
	for _, turn := range []Turn{{InFlight: 1}, {PerSecond: 10}} {
		if _, values, err := serve(t, turn, failure); !errors.Is(err, failure) || values != nil {
			t.Errorf("%+v: got %v and the error %v, want only the call's error", turn, values, err)
		}
	}
}

package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail/actor/kv"
)

// Many keys of m1 get a few calls each, and one key of m2 gets more than any of them. All calls begin at m0.
func TestTopFindsTheHotMemberAndTheLargeKey(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		keys := map[int][]string{}
		for i := 0; len(keys[1]) < 30 || len(keys[2]) < 1; i++ {
			owner := s.Owner("kv", fmt.Sprint(i))
			keys[owner] = append(keys[owner], fmt.Sprint(i))
		}
		for range 10 {
			for _, key := range append(keys[1][:30:30], keys[2][0], keys[2][0]) {
				if _, err := kv.New(s.Node(0)).Put(t.Context(), key, nil); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second / 2)
		}
		for i, want := range []float64{0, 300, 20} {
			if got := s.metric(i, "chainmail_handler_runs_total"); got != want {
				t.Errorf("m%d: got %.0f runs, want %.0f", i, got, want)
			}
		}
		s.expect("top", exitOK, "93.8 % 2.81x", "BUSIEST KEYS", "kv/"+keys[2][0])
		s.expect("top m9", exitFailed, `member "m9" holds no keys`)

		for key, size := range map[string]int{"a\tb": 200 << 10, "small": 100 << 10} {
			if _, err := kv.New(s).Put(t.Context(), key, make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		s.Settle()
		largest := func() string {
			_, table, _ := strings.Cut(s.words("top --limit 1"), "LARGEST KEYS MEMBERS BYTES ")
			return table
		}
		if got := largest(); !strings.HasPrefix(got, `kv/a\tb m0 m1 m2 200`) {
			t.Errorf("got the largest key %q, want that of 200 KiB on all members", got)
		}
	})
}

// metric returns the sum of a metric of member i over its labels.
func (s *scene) metric(i int, name string) (sum float64) {
	for _, m := range s.Node(i).Admin().Metrics() {
		if m.Name == name {
			sum += m.Value
		}
	}
	return sum
}

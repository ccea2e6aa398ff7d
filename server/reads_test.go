package server

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// readCounter counts the records that the members of a scene read from their stores.
type readCounter struct {
	*scene
	nodes map[*chainmail.Node]bool // also those that have stopped
}

// quietTotal waits until the members read nothing any more, and returns all that they have read.
func (c readCounter) quietTotal() (total float64) {
	const quietTime = 6 * time.Second // longer than the pause between two sweeps
	c.Settle()
	for i := range c.Len() {
		c.nodes[c.Node(i)] = true
	}
	c.until("the members have stopped reading", func() bool {
		total = c.total()
		time.Sleep(quietTime)
		return total == c.total()
	})
	return total
}

func (c readCounter) total() (sum float64) {
	for n := range c.nodes {
		for _, m := range n.Admin().Metrics() {
			if m.Name == "chainmail_store_read_records_total" {
				sum += m.Value
			}
		}
	}
	return sum
}

// putKeys writes new values of 512 bytes to the first n keys.
func (s *scene) putKeys(n int) {
	const callers = 250
	var wg sync.WaitGroup
	for first := range callers {
		wg.Go(func() {
			for i := first; i < n; i += callers {
				if _, err := s.Any().KV().Put(s.t.Context(), fmt.Sprint("key", i), fmt.Appendf(nil, "%512d", n)); err != nil {
					s.t.Error(err)
				}
			}
		})
	}
	wg.Wait()
}

// The limits are those of the rows move/* in docs/internals/benchmarks.md.
func TestBulkOperationsReadEachRecordAboutOnce(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	// The first use of package signal starts a goroutine, which must be outside of virtual time.
	_, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	stop()
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys = 3000
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Durable: true})}
		s.putKeys(keys)
		s.Restart(0, 1, 2) // caches would hide reads
		counter := readCounter{s, map[*chainmail.Node]bool{}}
		before := counter.quietTotal()
		expect := func(what string, least, most float64) {
			t.Helper()
			after := counter.quietTotal()
			if got := (after - before) / keys; got < least || got > most {
				t.Errorf("%s: got %.2f records read for each key, want %v to %v", what, got, least, most)
			}
			before = after
		}

		s.Restart(2)
		expect("restart", 0, 1.2)

		file := filepath.Join(t.TempDir(), "snapshot")
		s.do("cluster snapshot save " + file)
		expect("snapshot", 1, 1.5)

		s.putKeys(keys / 1000)
		s.do("cluster snapshot save " + file + "2 --since " + file)
		expect("incremental snapshot", 0, 0.1)

		s.Change(1, 2)
		expect("replacement", 1, 1.5)
	})
}

package server

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Saved and scheduled backups cost what has changed in a busy key, and their restores have each of its outcomes.
func TestBackupsOfBusyKey(t *testing.T) {
	testenv.SkipIfShort(t)
	outcomes := testenv.ByTier(0, 1000, testenv.Size(1000, 30_000))
	fraction := int64(testenv.ByTier(0, 3, testenv.Size(3, 20))) // the key itself has up to 130 outcomes
	for _, members := range testenv.ByTier(nil, []int{1}, []int{1, 3}) {
		testenv.VirtualTime(t, func(t *testing.T) {
			scheduled, saved := t.TempDir(), t.TempDir()
			s := backingUp(t, members, scheduled)
			answers := make([]int64, outcomes+1)
			call := func(on *scene, i int) int64 {
				n, err := on.Any().Counter().Add(t.Context(), "busy", 1, rpc.WithIdempotencyKey(fmt.Sprint(i)))
				if err != nil {
					t.Error(err)
				}
				return n
			}
			const callers = 50
			var wg sync.WaitGroup
			for first := range callers {
				wg.Go(func() {
					for i := first; i < outcomes; i += callers {
						answers[i] = call(s, i)
					}
				})
			}
			wg.Wait()
			time.Sleep(time.Second) // the outcomes move
			s.awaitBackup()
			last := filepath.Join(saved, "full")
			s.do("cluster snapshot save " + last)
			sizeOf := func(path string) int64 {
				info, err := os.Stat(path)
				if err != nil {
					t.Fatal(err)
				}
				return info.Size()
			}
			full := sizeOf(last)
			check := func(name string) {
				t.Helper()
				before, _ := filepath.Glob(scheduled + "/*/*.snap")
				s.awaitBackup()
				after, _ := filepath.Glob(scheduled + "/*/*.snap")
				next := filepath.Join(saved, name)
				s.do("cluster snapshot save " + next + " --since " + last)
				last = next
				for _, path := range append(after[len(before):], next) {
					t.Logf("%d members, %s: %d of %d bytes", members, name, sizeOf(path), full)
					if got := sizeOf(path); got > full/fraction {
						t.Errorf("%s: got %d bytes in %s, want at most %d", name, got, path, full/fraction)
					}
				}
			}
			check("nothing")
			answers[outcomes] = call(s, outcomes)
			check("call")
			s.expect("actors import counter --overwrite "+s.file("rows", `{"key":"busy","state":{"sum":7}}`), exitOK, "1 row")
			check("import")

			for _, from := range []string{last, filepath.Join(scheduled, s.placement().ClusterID)} {
				to := s.another()
				to.expect("snapshot restore "+from, exitOK, "restored")
				for i := 0; i <= outcomes; i += outcomes / 100 {
					if got := call(to, i); got != answers[i] {
						t.Fatalf("%s: got %d for the repeat of call %d, want %d", from, got, i, answers[i])
					}
				}
				to.expect("counter get busy", exitOK, "7")
			}
		})
	}
}

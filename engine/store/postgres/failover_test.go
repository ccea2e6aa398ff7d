package postgres

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/internal/disk"
	"chainmail/internal/test/pgtest"
)

// startWriter opens a store with a high-water file, and writes to it.
func startWriter(t *testing.T, dsn string) (*writer, Config) {
	cfg := settings(dsn)
	cfg.Dir = filepath.Join(t.TempDir(), "postgres")
	cfg.RetryTimeout = time.Minute
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	return w, cfg
}

// checkRefused checks that a store is refused because it has gone back, and returns the error.
func checkRefused(t *testing.T, cfg Config) error {
	t.Helper()
	s, _, err := tryOpen(cfg)
	if err == nil {
		s.Close()
	}
	if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), "rename the schema") {
		t.Fatalf("got %v, want ErrDamaged and its remedy", err)
	}
	return err
}

// The standby is the first host, and lags in its replay. No read goes there until it has taken over.
func TestFailoverThatLosesNothing(t *testing.T) {
	primary := pgtest.Start(t)
	standby := primary.StartStandby(t)
	exec(t, admin(t, primary), "ALTER SYSTEM SET synchronous_standby_names = '*'")
	must(t, primary.Stop(syscall.SIGINT), primary.Run())
	exec(t, admin(t, standby), "SELECT pg_wal_replay_pause()")
	w, cfg := startWriter(t, pgtest.DSN(standby.Dir(), primary.Dir()))
	must(t, w.want.Diff(w.s.Store))

	must(t, primary.Stop(syscall.SIGQUIT), standby.Promote())
	w.puts(t, 3)
	must(t, w.want.Diff(w.s.Store))
	w.check(t, cfg)
}

// The former primary keeps running, and the connections for reads are still there.
func TestReadsLeaveAFormerPrimary(t *testing.T) {
	primary := pgtest.Start(t)
	standby := primary.StartStandby(t)
	exec(t, admin(t, primary), "ALTER SYSTEM SET synchronous_standby_names = '*'")
	must(t, primary.Stop(syscall.SIGINT), primary.Run())
	w, _ := startWriter(t, pgtest.DSN(standby.Dir(), primary.Dir()))
	must(t, w.want.Diff(w.s.Store), standby.Promote())
	exec(t, admin(t, primary), "SELECT pg_terminate_backend(pid, 60000) FROM pg_locks WHERE locktype = 'advisory'")
	w.puts(t, 3)
	must(t, w.want.Diff(w.s.Store))
}

// A standby that lacks writes is refused at each start, whether or not a process has seen it take over.
// The server that has them opens again.
func TestFailoverThatLosesWrites(t *testing.T) {
	for _, member := range []string{"running", "killed"} {
		t.Run(member, func(t *testing.T) {
			primary := pgtest.Start(t)
			w, cfg := startWriter(t, primary.DSN())
			standby := primary.StartStandby(t)
			cfg.DSN = pgtest.DSN(primary.Dir(), standby.Dir())
			w.check(t, cfg)
			must(t, standby.Stop(syscall.SIGINT))
			w.puts(t, 1)
			if member == "killed" { // the next process finds the files as they are now
				image := t.TempDir()
				must(t, os.CopyFS(image, os.DirFS(cfg.Dir)))
				cfg.Dir = image
			}
			must(t, primary.Stop(syscall.SIGQUIT), standby.Run(), standby.Promote())
			if member == "running" {
				if err := w.put(); !errors.Is(err, store.ErrDamaged) {
					t.Errorf("got %v, want ErrDamaged", err)
				}
			}
			must(t, w.s.Close())
			checkRefused(t, cfg)
			checkRefused(t, cfg)
			wiped := cfg
			wiped.Dir = t.TempDir()
			checkRefused(t, wiped)

			must(t, primary.Run())
			w.check(t, cfg)
		})
	}
}

// An old dump is refused, also if the member has run without a schema in between. A current one
// opens, and each remedy of the error works.
func TestRestoredDump(t *testing.T) {
	srv := pgtest.Start(t)
	a := admin(t, srv)
	schema := strings.TrimSuffix(inSchema(schemaOf(owner), "@"), ".")
	restore := func(dump []byte) {
		exec(t, a, "DROP SCHEMA "+schema+" CASCADE")
		must(t, srv.Load(dump))
	}
	w, cfg := startWriter(t, srv.DSN())
	old, err := srv.Dump()
	oldModel := w.want
	w.puts(t, 1)
	current, err2 := srv.Dump()
	must(t, err, err2, w.s.Close())
	restore(old)
	checkRefused(t, cfg)
	restore(current)
	must(t, w.check(t, cfg).Close())

	restore(old)
	checkRefused(t, cfg)
	exec(t, a, "ALTER SCHEMA "+schema+" RENAME TO damaged")
	s, start := open(t, cfg)
	if must(t, s.Close()); start.Boot != 1 {
		t.Errorf("got %+v, want a new store", start)
	}

	restore(old)
	exec(t, a, regexp.MustCompile("`(UPDATE .*)`").FindStringSubmatch(checkRefused(t, cfg).Error())[1])
	w.want = oldModel
	w.check(t, cfg)
}

// moved: no write is acknowledged while the high-water file is away. The store opens when it is back.
func moved(t *testing.T, srv *pgtest.Server) {
	w, cfg := startWriter(t, srv.DSN())
	must(t, os.Rename(cfg.Dir, cfg.Dir+".moved"))
	if err := w.s.Bind(t.Context(), "cluster"); !errors.Is(err, disk.ErrUnlinked) {
		t.Errorf("got %v, want ErrUnlinked", err)
	}
	must(t, os.Rename(cfg.Dir+".moved", cfg.Dir))
	w.check(t, cfg)
}

// silentHost: a first host that never answers does not hide the second one.
func silentHost(t *testing.T, srv *pgtest.Server) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	cfg := settings(pgtest.DSN("127.0.0.1", srv.Dir()) + " connect_timeout=60 port=" + port + ",5432")
	cfg.Attempt, cfg.RetryTimeout = time.Second, 30*time.Second
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 1)
}

// silentMember: an idle member keeps its lock. One that is silent loses it, although its connection stays
// open, as it does behind a proxy.
func silentMember(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.Attempt, cfg.RetryTimeout = time.Second, 5*time.Second
	for _, last := range []string{"SELECT 1", "BEGIN; SELECT 1 FROM @writer FOR UPDATE"} {
		first, _ := open(t, cfg)
		if _, _, err := tryOpen(cfg); !errors.Is(err, store.ErrInUse) {
			t.Fatalf("got %v beside an idle member, want ErrInUse", err)
		}
		conn := <-first.backend.writer
		exec(t, conn, last)
		second, _, err := tryOpen(cfg)
		first.backend.writer <- conn
		must(t, err)
		must(t, first.Close(), second.Close())
	}
}

func TestDamagedHighWaterFileIsAnError(t *testing.T) {
	for _, content := range [][]byte{nil, make([]byte, markBytes), encodeMark(7)[:markBytes-1]} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "high-water-1f"), content, 0o600))
		if _, err := new(highWater).open(dir, 0x1f); err == nil || !strings.Contains(err.Error(), "is damaged; delete it") {
			t.Errorf("content %x: got %v, want the damage and its remedy", content, err)
		}
	}
}

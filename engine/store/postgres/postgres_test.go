package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/internal/test/pgtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var owner = storetest.Owner

// settings are those of a member that does not wait long.
func settings(dsn string) Config {
	return Config{DSN: dsn, Owner: owner, Attempt: 5 * time.Second, RetryTimeout: time.Second}
}

// opened is a store with its backend.
type opened struct {
	*store.Store
	backend *Backend
}

func (o opened) Retries() uint64 { return o.Usage().Retries }

func tryOpen(cfg Config) (o opened, start store.Start, err error) {
	o.backend, err = Open(context.Background(), cfg)
	if err == nil {
		o.Store, start, err = store.Open(context.Background(), o.backend, cfg.Owner, 1)
	}
	return o, start, err
}

func open(t *testing.T, cfg Config) (opened, store.Start) {
	t.Helper()
	s, start, err := tryOpen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s, start
}

// queryWriter runs a query with one row on the connection on which a store writes.
func (o opened) queryWriter(t *testing.T, sql string, into ...any) {
	t.Helper()
	must(t, o.backend.do(t.Context(), o.backend.writer, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, sql).Scan(into...)
	}))
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// admin is a connection of somebody else.
func admin(t *testing.T, srv *pgtest.Server) *pgx.Conn {
	t.Helper()
	c, err := pgx.Connect(context.Background(), srv.DSN())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func exec(t *testing.T, c *pgx.Conn, sql string) {
	t.Helper()
	in := strings.ReplaceAll(sql, "@", pgx.Identifier{schemaOf(owner)}.Sanitize()+".")
	if _, err := c.Exec(context.Background(), in, pgx.QueryExecModeSimpleProtocol); err != nil {
		t.Fatal(err)
	}
}

// writer applies one put after another and keeps what was acknowledged.
type writer struct {
	s    opened
	n    uint64
	want storetest.Model
}

func (w *writer) put() error {
	w.n++
	next := maps.Clone(w.want)
	puts := append(next.RandomPuts(rand.New(rand.NewPCG(w.n, 1)), w.n), next.Put(storetest.Copy(fmt.Sprint(w.n%7), "value", w.n)))
	err := w.s.Apply(context.Background(), puts, nil)
	if err == nil {
		w.want = next
	}
	return err
}

func (w *writer) puts(t *testing.T, n int) {
	t.Helper()
	for range n {
		if err := w.put(); err != nil {
			t.Fatal(err)
		}
	}
}

func (w *writer) check(t *testing.T, cfg Config) opened {
	t.Helper()
	if err := w.s.Close(); err != nil {
		t.Fatal(err)
	}
	s, _ := open(t, cfg)
	if err := w.want.Diff(s.Store); err != nil {
		t.Fatal(err)
	}
	w.s = s
	return s
}

func TestPostgres(t *testing.T) {
	srv := pgtest.Start(t)
	places := 0
	t.Run("contract", func(t *testing.T) {
		storetest.Run(t, func(t *testing.T) storetest.Open {
			places++
			schema, dir := fmt.Sprint("contract", places), t.TempDir()
			return func(o store.Owner) (store.Backend, error) {
				cfg := settings(srv.DSN())
				cfg.Owner, cfg.Schema = o, schema // one for all members
				cfg.Dir = dir
				return Open(context.Background(), cfg)
			}
		})
	})
	for _, c := range []struct {
		name string
		f    func(*testing.T, *pgtest.Server)
	}{
		{"connection lost", connectionLost}, {"slow", slow}, {"full", full}, {"away", yielding},
		{"taken over", takenOver}, {"damaged", damaged}, {"not allowed", notAllowed}, {"close", closes},
		{"long load", longLoad}, {"put away once", putAwayOnce}, {"pooler", pooler}, {"plans", plans},
		{"moved", moved}, {"silent host", silentHost}, {"silent member", silentMember}, {"dump", dump},
	} {
		t.Run(c.name, func(t *testing.T) {
			exec(t, admin(t, srv), "DROP SCHEMA IF EXISTS "+pgx.Identifier{schemaOf(owner)}.Sanitize()+" CASCADE")
			c.f(t, srv)
		})
	}
}

// A server with a synchronous standby shows a commit as soon as it stops waiting for the standby.
// Such a write is not acknowledged, because a failover would lose it.
func TestStandbyAway(t *testing.T) {
	srv := pgtest.Start(t)
	cfg := settings(srv.DSN())
	cfg.Attempt, cfg.RetryTimeout = time.Second, 3*time.Second
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	exec(t, admin(t, srv), "ALTER SYSTEM SET synchronous_standby_names = 'absent'")
	if err := errors.Join(srv.Stop(syscall.SIGINT), srv.Run()); err != nil {
		t.Fatal(err)
	}
	if err := w.put(); err == nil {
		t.Error("a write that no standby has is acknowledged")
	}
}

// The server of the tests does not wait for its disk.
func BenchmarkPostgres(b *testing.B) {
	cfg := settings(pgtest.Start(b).DSN())
	cfg.Dir = b.TempDir()
	storetest.Bench(b, func(o store.Owner) (store.Backend, error) { return Open(context.Background(), cfg) })
}

// proxy hands bytes on, and cuts each of its first connections after a number of messages of the
// client.
type proxy struct {
	l    net.Listener
	to   string
	wg   sync.WaitGroup
	mu   sync.Mutex
	cuts []int // of the next connections
}

func newProxy(t *testing.T, srv *pgtest.Server, cuts ...int) (dsn string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "pg") // the name of a socket may have 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", filepath.Join(dir, filepath.Base(srv.Socket())))
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{l: l, to: srv.Socket(), cuts: cuts}
	p.wg.Go(p.serve)
	t.Cleanup(func() { l.Close(); p.wg.Wait(); os.RemoveAll(dir) })
	return pgtest.DSN(dir)
}

func (p *proxy) serve() {
	for {
		in, err := p.l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("unix", p.to)
		if err != nil {
			in.Close()
			return
		}
		cut := -1
		p.mu.Lock()
		if len(p.cuts) > 0 {
			cut, p.cuts = p.cuts[0], p.cuts[1:]
		}
		p.mu.Unlock()
		p.wg.Go(func() { p.hand(in, out, cut) })
	}
}

// hand hands on what the client sends; after so many pieces the client's side is closed, though the
// server gets the last one. Half of the cuts leave the server's answer to it under way.
func (p *proxy) hand(in, out net.Conn, cut int) {
	defer in.Close()
	defer out.Close()
	p.wg.Go(func() {
		io.Copy(in, out)
		in.Close()
	})
	b := make([]byte, 1<<20)
	for n := 0; ; n++ {
		k, err := in.Read(b)
		if err != nil {
			return
		}
		if n == cut {
			in.Close()
		}
		if _, err := out.Write(b[:k]); err != nil {
			return
		}
		if n == cut {
			// The server is let finish what it was asked: it is the answer that is lost.
			out.(*net.UnixConn).CloseWrite()
			io.Copy(io.Discard, out)
			return
		}
	}
}

// connectionLost: the connection is cut after every message in turn, most of all between a commit
// and its answer. What was acknowledged is there, once.
func connectionLost(t *testing.T, srv *pgtest.Server) {
	w := &writer{want: storetest.Model{}}
	cfg := settings(srv.DSN())
	cfg.RetryTimeout = 20 * time.Second
	cfg.Dir = t.TempDir()
	for cut := range 28 {
		cfg := cfg
		cfg.DSN = newProxy(t, srv, cut)
		w.s, _ = open(t, cfg)
		w.puts(t, 6)
		w.check(t, cfg).Close()
	}
	s, start := open(t, cfg)
	if s.Retries() != 0 || start.Boot < 56 {
		t.Errorf("%d retries, boot %d", s.Retries(), start.Boot)
	}
}

// slow: a write that takes too long is given up and tried again; it happens once.
func slow(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.Attempt, cfg.RetryTimeout = 300*time.Millisecond, 30*time.Second
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	a := admin(t, srv)
	exec(t, a, "BEGIN; LOCK TABLE @records IN ACCESS EXCLUSIVE MODE")
	done := make(chan error, 1)
	go func() { done <- w.put() }()
	for s.Retries() < 2 {
		select {
		case err := <-done:
			t.Fatalf("answered meanwhile: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	exec(t, a, "COMMIT")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.puts(t, 3)
	w.check(t, cfg)
}

// longLoad: a store opens even if counting its records takes longer than an attempt may.
func longLoad(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	exec(t, admin(t, srv), `CREATE FUNCTION @slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.6); RETURN NEW; END $$;
CREATE TRIGGER slow BEFORE UPDATE OF session ON @writer FOR EACH ROW EXECUTE FUNCTION @slow()`)
	cfg.Attempt, cfg.RetryTimeout = 300*time.Millisecond, 10*time.Second
	w.check(t, cfg)
}

// putAwayOnce: the connection is cut after every message of Archive in turn. The copies are put
// away once, so the old tables have them.
func putAwayOnce(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.RetryTimeout = 20 * time.Second
	a := admin(t, srv)
	count := "SELECT count(*) FROM " + pgx.Identifier{schemaOf(owner), "retired_records"}.Sanitize() + " WHERE get_byte(key, 0) = 16"
	for cut := range 16 {
		cfg.DSN = newProxy(t, srv, -1, -1, -1, -1, -1, cut)
		s, _ := open(t, cfg)
		w := &writer{s: s, want: storetest.Model{}}
		w.puts(t, 3)
		if err := w.want.Diff(s.Store); err != nil { // opens all connections for reads
			t.Fatal(err)
		}
		disconnect(<-s.backend.writer) // the next connection is the one that is cut
		s.backend.writer <- nil
		if err := s.Archive(t.Context()); err != nil {
			t.Fatal(err)
		}
		var n int
		if err := a.QueryRow(t.Context(), count).Scan(&n); err != nil || n != len(w.want) {
			t.Errorf("cut after message %d: %d old copies, want %d: %v", cut, n, len(w.want), err)
		}
	}
}

// pooler: the limits of a session are set after it has begun. PgBouncer refuses a connection that
// has them as parameters. A reload of the server changes nothing that a session has set.
func pooler(t *testing.T, srv *pgtest.Server) {
	s, _ := open(t, settings(srv.DSN()))
	const count = `SELECT count(*) FROM pg_settings WHERE source = 'session'
AND (name = 'statement_timeout' AND setting = '5000' OR name LIKE 'tcp_%' OR name LIKE 'idle_%'
	OR name = 'synchronous_commit' AND setting = 'on')`
	var n int
	if s.queryWriter(t, count, &n); n != 8 {
		t.Errorf("the session has set %d limits, want 8", n)
	}
}

// plans: the server keeps no plan for finding rows. A plan that was made for a small table reads the
// whole table, also after it has grown.
func plans(t *testing.T, srv *pgtest.Server) {
	s, _ := open(t, settings(srv.DSN()))
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 20)
	const count = `SELECT sum(generic_plans), sum(custom_plans) FROM pg_prepared_statements WHERE cardinality(parameter_types) > 0`
	var kept, fresh int
	if s.queryWriter(t, count, &kept, &fresh); kept > 0 || fresh == 0 {
		t.Errorf("%d statements have used a kept plan, and %d a new one", kept, fresh)
	}
}

// full: a database without room is waited for, and fails the store when it stays so. Nothing
// acknowledged is lost.
func full(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.RetryTimeout = 30 * time.Second
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	a := admin(t, srv)
	exec(t, a, `CREATE FUNCTION @full() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN RAISE EXCEPTION 'could not extend file: No space left on device' USING ERRCODE = '53100'; END $$;
CREATE TRIGGER full_disk BEFORE INSERT ON @records FOR EACH ROW EXECUTE FUNCTION @full()`)
	done := make(chan error, 1)
	go func() { done <- w.put() }()
	for s.Retries() < 2 {
		select {
		case err := <-done:
			t.Fatalf("answered meanwhile: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	exec(t, a, "DROP TRIGGER full_disk ON @records")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	cfg.RetryTimeout = time.Second
	w.check(t, cfg)
	exec(t, a, "CREATE TRIGGER full_disk BEFORE INSERT ON @records FOR EACH ROW EXECUTE FUNCTION @full()")
	if err := w.put(); !errors.Is(err, store.ErrNoSpace) || !strings.Contains(err.Error(), "make room") ||
		!strings.Contains(err.Error(), "member a") {
		t.Errorf("a full database gives %v", err)
	}
	exec(t, a, "DROP TRIGGER full_disk ON @records")
	w.check(t, cfg)
}

// yielding: a server that was killed is waited for, and fails the store when it stays away.
func yielding(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.RetryTimeout = 60 * time.Second
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 20)
	if err := srv.Stop(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- w.put() }()
	for s.Retries() < 2 {
		select {
		case err := <-done:
			t.Fatalf("answered meanwhile: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	if err := srv.Run(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	cfg.RetryTimeout = time.Second
	w.check(t, cfg)
	if err := srv.Stop(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	if err := w.put(); !errors.Is(err, store.ErrUnreachable) || !strings.Contains(err.Error(), "bring the database back") {
		t.Errorf("a database that is away gives %v", err)
	}
	if _, _, err := tryOpen(cfg); !errors.Is(err, store.ErrUnreachable) {
		t.Errorf("to open one that is away gives %v", err)
	}
	if err := srv.Run(); err != nil {
		t.Fatal(err)
	}
	w.check(t, cfg)
}

// takenOver: whoever has lost its lock to another process writes no more.
func takenOver(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	first, _ := open(t, cfg)
	w := &writer{s: first, want: storetest.Model{}}
	w.puts(t, 2)
	// A session that the server has given up, though its client has not noticed, has no lock any
	// more.
	exec(t, admin(t, srv), "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'chainmail a'")
	second, _ := open(t, cfg)
	if err := w.want.Diff(second.Store); err != nil {
		t.Error(err)
	}
	if err := w.want.Diff(first.Store); !errors.Is(err, store.ErrInUse) {
		t.Errorf("the first process reads: %v", err)
	}
	if err := w.put(); !errors.Is(err, store.ErrInUse) {
		t.Errorf("the first process writes: %v", err)
	}
	second.Close()
	if err := w.put(); !errors.Is(err, store.ErrInUse) || !strings.Contains(err.Error(), "another process has opened it since") {
		t.Errorf("the first process writes: %v", err)
	}
	w.check(t, cfg)
}

// damaged: what is not whole is refused, and says so.
func damaged(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	a := admin(t, srv)
	for what, harm := range map[string]string{
		"a record is missing":      "DELETE FROM @records WHERE key = (SELECT key FROM @records ORDER BY key DESC LIMIT 1)",
		"other data":               "UPDATE @records SET value = set_byte(value, length(value) - 1, 7) WHERE get_byte(key, 0) = 16",
		"half a stamp":             "UPDATE @records SET value = substring(value from 1 for 3) WHERE get_byte(key, 0) = 16",
		"no writer":                "DELETE FROM @writer",
		"no table":                 "DROP TABLE @records",
		"an identity that is none": `UPDATE @records SET value = '{' WHERE key = '\000identity'`,
	} {
		s, _ := open(t, cfg)
		w := &writer{s: s, want: storetest.Model{}}
		w.puts(t, 10)
		w.check(t, cfg).Close()
		exec(t, a, harm)
		s, _, err := tryOpen(cfg)
		if err == nil {
			err = errors.Join(w.want.Diff(s.Store), s.Close())
		}
		if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), "rename the schema") ||
			!strings.Contains(err.Error(), schemaOf(owner)) {
			t.Errorf("%s: %v", what, err)
		}
		exec(t, a, "DROP SCHEMA "+pgx.Identifier{schemaOf(owner)}.Sanitize()+" CASCADE")
	}
	s, _ := open(t, cfg)
	exec(t, a, "UPDATE @writer SET applied = 0")
	w := &writer{s: s, want: storetest.Model{}}
	if err := w.put(); !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), "an older state was restored") {
		t.Errorf("a schema that was replaced under way gives %v", err)
	}
	if _, err := s.Get(protocol.Key{Type: "kv", Name: "1"}); !errors.Is(err, store.ErrDamaged) {
		t.Errorf("a read of that schema gives %v", err)
	}
	s.Close()
	exec(t, a, `UPDATE @records SET value = '{"Format":9}' WHERE key = '\000identity'`)
	if _, _, err := tryOpen(cfg); !errors.Is(err, store.ErrFormat) {
		t.Errorf("a format of the future gives %v", err)
	}
	exec(t, a, "DROP TABLE @writer")
	if _, _, err := tryOpen(cfg); !errors.Is(err, store.ErrForeign) {
		t.Errorf("tables of others give %v", err)
	}
}

func notAllowed(t *testing.T, srv *pgtest.Server) {
	exec(t, admin(t, srv), "CREATE ROLE guest LOGIN")
	cfg := settings(srv.DSN() + " user=guest")
	if _, _, err := tryOpen(cfg); err == nil || !strings.Contains(err.Error(), "let the role create a schema") {
		t.Errorf("a role without rights gives %v", err)
	}
	exec(t, admin(t, srv), "CREATE SCHEMA "+pgx.Identifier{schemaOf(owner)}.Sanitize()+" AUTHORIZATION guest")
	s, _ := open(t, cfg)
	w := &writer{s: s, want: storetest.Model{}}
	w.puts(t, 3)
	w.check(t, cfg)
	for dsn, want := range map[string]string{
		srv.DSN() + " dbname=none":                 "does not exist",
		"postgres://u:secret@h/db?sslmode=perhaps": `"dsn" is invalid`,
	} {
		_, _, err := tryOpen(settings(dsn))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", dsn, err)
		}
	}
}

// closes: a close, or the end of the context, ends a write that waits.
func closes(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.Attempt, cfg.RetryTimeout = time.Hour, time.Hour // so that nothing else ends the write
	a := admin(t, srv)
	for _, want := range []error{context.Canceled, store.ErrClosed} {
		s, _ := open(t, cfg)
		exec(t, a, "BEGIN; LOCK TABLE @records IN ACCESS EXCLUSIVE MODE")
		ctx, done := context.WithCancel(context.Background())
		result := make(chan error, 1)
		go func() {
			result <- s.Apply(ctx, []protocol.Put{{Key: protocol.Key{Type: "kv"},
				Meta: protocol.CopyMeta{Promised: storetest.Epoch(1, 1)}}}, nil)
		}()
		waiting(t, srv)
		if errors.Is(want, context.Canceled) {
			done()
		} else {
			s.Close()
		}
		if err := <-result; !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		done()
		s.Close()
		exec(t, a, "COMMIT")
	}
}

// waiting waits until a session waits for a lock.
func waiting(t *testing.T, srv *pgtest.Server) {
	t.Helper()
	c := admin(t, srv)
	for end := time.Now().Add(20 * time.Second); ; {
		var n int
		if err := c.QueryRow(context.Background(), "SELECT count(*) FROM pg_locks WHERE NOT granted").Scan(&n); err != nil {
			t.Fatal(err)
		}
		if n > 0 {
			return
		}
		if time.Now().After(end) {
			t.Fatal("nobody waits")
		}
	}
}

// dump: a store is archived and emptied while another session has the locks of pg_dump. That session
// still sees the old records. The archive is dropped after it, and no write waits for that.
func dump(t *testing.T, srv *pgtest.Server) {
	cfg := settings(srv.DSN())
	cfg.Dir = t.TempDir()
	cfg.Attempt = 2 * time.Second
	a, dumper := admin(t, srv), admin(t, srv)
	count := func(c *pgx.Conn, table string) (n int) {
		must(t, c.QueryRow(t.Context(), inSchema(schemaOf(owner), "SELECT count(*) FROM @"+table)).Scan(&n))
		return n
	}
	fill := func() *writer {
		s, start := open(t, cfg)
		if start.Boot != 1 || start.Saved.HasCopies {
			t.Fatalf("got %+v, want a new store", start)
		}
		w := &writer{s: s, want: storetest.Model{}}
		w.puts(t, 5)
		return w
	}
	w := fill()
	for _, tables := range []string{"@writer, @records", "@writer, @records, @retired_records"} {
		exec(t, dumper, "COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK "+tables+" IN ACCESS SHARE MODE")
		want := count(dumper, "records")
		must(t, w.s.Archive(t.Context()))
		if archived, dumped := count(a, "retired_records"), count(dumper, "records"); archived != want || dumped != want {
			t.Errorf("got %d archived and %d dumped records, want %d", archived, dumped, want)
		}
		w = fill()
	}
	must(t, w.s.Retire(t.Context(), store.Drained), w.s.DeleteIfDrained(t.Context()), w.s.Close())
	s, _ := open(t, cfg)
	must(t, s.Archive(t.Context()))

	w = fill()
	deleted := make(chan error, 1)
	go func() { deleted <- w.s.DeleteArchive(t.Context()) }()
	for w.s.Retries() == 0 && len(deleted) == 0 {
		w.puts(t, 1)
	}
	exec(t, dumper, "COMMIT")
	must(t, <-deleted)
	if bytes, err := w.s.ArchiveBytes(t.Context()); bytes != 0 || err != nil {
		t.Errorf("got an archive of %d bytes and %v, want none", bytes, err)
	}
	w.check(t, cfg)
}

func TestSchemaNames(t *testing.T) {
	long := strings.Repeat("x", 60)
	seen := map[string]bool{}
	for _, o := range []store.Owner{
		{ClusterName: "a", Member: "b"}, {ClusterName: "a/b", Member: "c"}, {ClusterName: "a", Member: long},
		{ClusterName: "a", Member: long + "y"}, {ClusterName: strings.Repeat("é", 50), Member: "b"},
	} {
		name := schemaOf(o)
		if len(name) > 63 || seen[name] || strings.ToValidUTF8(name, "") != name {
			t.Errorf("%v has the schema %q", o, name)
		}
		seen[name] = true
	}
}

func TestVacuumRunsOnceADay(t *testing.T) {
	s, _ := open(t, settings(pgtest.Start(t).DSN()))
	for range 2 {
		must(t, s.backend.vacuum())
	}
	var count int
	s.queryWriter(t, `SELECT vacuum_count FROM pg_stat_all_tables WHERE relname = 'records'`, &count)
	if count != 1 {
		t.Errorf("got %d vacuums, want 1", count)
	}
}

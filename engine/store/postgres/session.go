package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"chainmail/engine/store"
	"chainmail/internal/disk"
	"chainmail/internal/syncx"
)

var retryBackoff = syncx.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}

const (
	// slowAfter is how long an attempt may take before it is logged.
	slowAfter  = time.Second
	closeLimit = time.Second
)

var errLocked = fmt.Errorf("another session holds the lock of the schema: %w", store.ErrInUse)

// seekPrimary makes connections skip the hosts that take no writes or do not answer. Reads must not
// go to a standby either: it may not have replayed the latest commit, which would look like damage.
func seekPrimary(c *pgx.ConnConfig, attempt time.Duration) {
	c.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	// Fallbacks has a host twice if TLS is optional.
	hosts := map[string]bool{fmt.Sprint(c.Host, ":", c.Port): true}
	for _, x := range c.Fallbacks {
		hosts[fmt.Sprint(x.Host, ":", x.Port)] = true
	}
	// Otherwise a silent host would use up each attempt. One share is left for the work itself.
	share := attempt / time.Duration(len(hosts)+1)
	c.ConnectTimeout = min(cmp.Or(c.ConnectTimeout, share), share)
}

// pool holds the connections that are not in use. nil stands for one that has to be opened first.
type pool chan *pgx.Conn

func newPool(size int) pool {
	p := make(pool, size)
	for range size {
		p <- nil
	}
	return p
}

// do runs f with a connection from the pool p. It retries after transient errors, with backoff,
// for up to Config.RetryTimeout.
func (s *Backend) do(ctx context.Context, p pool, f func(context.Context, *pgx.Conn) error) error {
	ctx, done := context.WithCancel(ctx)
	defer done()
	defer context.AfterFunc(s.ctx, done)()
	var conn *pgx.Conn
	select {
	case conn = <-p:
		defer func() { p <- conn }()
	case <-ctx.Done():
		// The loop returns the reason before it would use a connection.
	}
	began := time.Now()
	for tries := 1; ; tries++ {
		if s.ctx.Err() != nil {
			return store.ErrClosed
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		isReused := conn != nil
		err := s.attempt(ctx, &conn, p == s.writer, f)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			// The cancellation may have caused err. The next iteration returns its reason instead.
			continue
		}
		if _, wentBack := errors.AsType[*wentBackError](err); wentBack && isReused {
			continue // the connection may lead to a former primary, so a new one decides
		}
		if !passes(err) {
			return err
		}
		wait := retryBackoff.Delay(tries - 1)
		if took := time.Since(began); took+wait > s.cfg.RetryTimeout {
			return fmt.Errorf("%w after %d tries in %s: %w", classOf(err), tries, took.Round(time.Millisecond), err)
		}
		s.retries.Add(1)
		s.log.Warn("the database is unavailable, trying again",
			"member", s.cfg.Owner.Member, "attempt", tries, "elapsed", time.Since(began), "error", err)
		syncx.Sleep(ctx, wait)
	}
}

// attempt runs f once on *conn, with a timeout, and closes the connection after an error. If *conn
// is nil, it first connects, and takes the schema's lock if the argument locks is true.
func (s *Backend) attempt(ctx context.Context, conn **pgx.Conn, locks bool, f func(context.Context, *pgx.Conn) error) (err error) {
	ctx, done := context.WithTimeout(ctx, s.cfg.Attempt)
	defer done()
	began := time.Now()
	if *conn == nil {
		*conn, err = s.connect(ctx, locks)
	}
	if err == nil {
		err = f(ctx, *conn)
	}
	if took := time.Since(began); took > slowAfter {
		s.log.Warn("the database is slow", "member", s.cfg.Owner.Member, "elapsed", took)
	}
	if err != nil { // closing the connection undoes whatever the attempt has left on the server
		disconnect(*conn)
		*conn = nil
	}
	return err
}

func disconnect(conn *pgx.Conn) {
	if conn != nil {
		ctx, done := context.WithTimeout(context.Background(), closeLimit)
		defer done()
		conn.Close(ctx)
	}
}

// connect opens a connection. The caller must close it even if there is an error.
func (s *Backend) connect(ctx context.Context, locks bool) (*pgx.Conn, error) {
	conn, err := pgx.ConnectConfig(ctx, s.dsn.Copy())
	if err != nil {
		return nil, err
	}
	_, err = conn.Exec(ctx, fmt.Sprintf(sessionSettings, s.cfg.Attempt.Milliseconds(), s.sessionTimeout().Milliseconds()))
	if err == nil && locks {
		err = s.lock(ctx, conn)
	}
	return conn, err
}

// sessionTimeout returns how long the server keeps the lock of a silent member. By default that is
// less than Config.RetryTimeout, so the next process gets the lock at its first start.
func (s *Backend) sessionTimeout() time.Duration { return 2 * s.cfg.Attempt }

// lock takes the advisory lock that keeps other processes from writing the schema. The server ends
// the session if it stays idle, because a pooler or proxy answers the keepalives for a dead member.
func (s *Backend) lock(ctx context.Context, conn *pgx.Conn) error {
	var locked, unsynced bool
	timeout := strconv.FormatInt(s.sessionTimeout().Milliseconds(), 10)
	if err := conn.QueryRow(ctx, s.sql.lock, lockOf(s.cfg.Schema), timeout).Scan(&locked, &unsynced, nil); err != nil {
		return err
	}
	if !locked {
		return errLocked
	}
	if unsynced {
		s.log.Warn("the server runs with fsync off: what it acknowledges does not survive a power cut", "member", s.cfg.Owner.Member)
	}
	return nil
}

// keepLock shows the server that the session with the lock is in use. It opens no connection, because
// another process may have taken over since the last one was lost.
func (s *Backend) keepLock() {
	select {
	case conn := <-s.writer:
		if conn != nil {
			// After an error, the next write connects again.
			s.attempt(s.ctx, &conn, true, func(ctx context.Context, c *pgx.Conn) error { return c.Ping(ctx) })
		}
		s.writer <- conn
	default: // a write is using it
	}
}

// codeOf returns the SQLSTATE of an error, or "" if it is not from the server.
func codeOf(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// passes reports whether a database error is transient, so that a retry may succeed.
func passes(err error) bool {
	for _, never := range []error{store.ErrForeign, store.ErrFormat, store.ErrDamaged, errFenced} {
		if errors.Is(err, never) {
			return false
		}
	}
	code := codeOf(err)
	if code == "" {
		return true // the connection, or the time
	}
	switch code[:2] {
	case "08", // connection
		"40", // rolled back
		"53", // out of disk, memory, connections
		"55", // not in this state, lock not available
		"57", // shutting down, starting up, cancelled
		"58": // outside of the server
		return true
	}
	return code == "25006" || // read only: a standby that is about to take over
		code == "25P03" // this process was too slow in a transaction
}

// classOf maps a transient database error that has outlasted all retries to an error of package
// store: ErrInUse, ErrNoSpace or ErrUnreachable.
func classOf(err error) error {
	switch {
	case errors.Is(err, errLocked):
		return store.ErrInUse
	case codeOf(err) == "53100":
		return store.ErrNoSpace
	}
	return store.ErrUnreachable
}

// refillHint is the remedy for a schema that the member cannot use any more.
const refillHint = "rename the schema and start the member again: it then begins a new incarnation and fills from the others; " +
	"do so on one member at a time. " +
	"Keep the old schema until `cluster status` is healthy: it may hold the only copy of some keys"

// Explain adds to an error the operation that has failed, the schema, database and member that it
// is about, and what the operator should do next.
func (s *Backend) Explain(what string, err error) error {
	next := ""
	code := codeOf(err)
	back, wentBack := errors.AsType[*wentBackError](err)
	switch {
	case errors.Is(err, store.ErrInUse):
		next = "stop the process that has it open"
	case errors.Is(err, store.ErrNoSpace):
		next = "make room for the database and start the member again: nothing that was acknowledged is lost"
	case errors.Is(err, store.ErrUnreachable):
		next = "bring the database back and start the member again: nothing that was acknowledged is lost"
	case errors.Is(err, store.ErrIdentity):
		next = `give every member of every cluster its own "node_id" in this database`
	case errors.Is(err, store.ErrForeign):
		next = "name another database"
	case errors.Is(err, disk.ErrUnlinked):
		next = "if the data directory was moved or unmounted, put it back. Then start the member again"
	case wentBack:
		next = fmt.Sprintf("if a server has all writes, make it the primary and start the member again. Otherwise %s. "+
			"Only if the other members have lost these writes too, give them up with `UPDATE %s SET applied = %d`; "+
			"see docs/reference/stores.md#a-database-that-has-gone-back", refillHint, pgx.Identifier{s.cfg.Schema, "writer"}.Sanitize(), back.acknowledged)
	case code == "42P01" || code == "42703": // a table or column is missing
		err = fmt.Errorf("%w: %w", store.ErrDamaged, err)
		fallthrough
	case errors.Is(err, store.ErrDamaged):
		next = refillHint + ". A backup may be put back if the member has not run since it was made"
	case code == "42501":
		next = "let the role create a schema in the database, or own the schema"
	}
	err = fmt.Errorf("%s PostgreSQL schema %q in database %q at %s of member %s: %w",
		what, s.cfg.Schema, s.dsn.Database, s.dsn.Host, s.cfg.Owner.Member, err)
	if next != "" {
		err = fmt.Errorf("%w; %s", err, next)
	}
	return err
}

package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"

	"chainmail/engine/store"
	"chainmail/internal/syncx"
)

// Config has the settings of a store: its database, its owner, and how long to wait for the
// database.
type Config struct {
	DSN          string // a URL or key=value pairs; what it leaves out comes from PGPASSWORD, PGPASSFILE and so on
	Dir          string // for the high-water files, and created if it does not exist; "": none are kept
	Owner        store.Owner
	Schema       string        // default: a name that no other member uses
	Attempt      time.Duration // limit of one attempt, except for work on all records; default 10 s
	RetryTimeout time.Duration // how long to keep trying; default 30 s
	// When Lifetime ends, reads stop waiting for the database and return its error. By default, only Close ends them.
	Lifetime context.Context
	Logger   hclog.Logger
}

// Backend stores the records of one member in a PostgreSQL schema, as a store.Backend. It connects
// when it needs to, and again after an error. Open starts two goroutines, which keep the lock and vacuum. Close ends them.
type Backend struct {
	cfg  Config
	log  hclog.Logger
	dsn  *pgx.ConnConfig
	sql  *statements
	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	writer, readers pool
	session         int64        // see the package comment
	applied         atomic.Int64 // number of transactions that are known to be committed
	retries         atomic.Uint64
	mark            highWater
}

// maxReaders is the maximum number of connections for reads.
const maxReaders = 4

// errFenced is the error for a process whose store another process has opened since.
var errFenced = fmt.Errorf("another process has opened it since: %w", store.ErrInUse)

// Open opens the schema of a member, or creates it. While the database cannot be reached, it tries
// again for as long as Config.RetryTimeout.
func Open(ctx context.Context, cfg Config) (*Backend, error) {
	cfg.Attempt = cmp.Or(cfg.Attempt, 10*time.Second)
	cfg.RetryTimeout = cmp.Or(cfg.RetryTimeout, 30*time.Second)
	cfg.Schema = cmp.Or(cfg.Schema, schemaOf(cfg.Owner))
	if cfg.Lifetime == nil {
		cfg.Lifetime = context.Background()
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	dsn, err := parse(cfg.DSN, cfg.Logger)
	if err != nil {
		return nil, fmt.Errorf("open store of member %s: %w", cfg.Owner.Member, err)
	}
	seekPrimary(dsn, cfg.Attempt)
	dsn.RuntimeParams["application_name"] = "chainmail " + cfg.Owner.Member
	s := &Backend{cfg: cfg, log: cfg.Logger.Named("store"), dsn: dsn, sql: newStatements(cfg.Schema), session: rand.Int64()}
	// The advisory lock belongs to one connection, so there can be no second one for writes.
	s.writer, s.readers = newPool(1), newPool(maxReaders)
	s.ctx, s.stop = context.WithCancel(context.Background())
	err = s.do(ctx, s.writer, func(attempt context.Context, c *pgx.Conn) (err error) {
		if err := s.create(attempt, c); err != nil {
			return err
		}
		if err := s.checkFormat(attempt, c); err != nil {
			return err
		}
		return s.takeOver(ctx, c) // not limited to an attempt, because a large schema takes longer
	})
	if err != nil {
		s.Close()
		return nil, s.Explain("open", err)
	}
	s.wg.Go(func() {
		for syncx.Sleep(s.ctx, cfg.Attempt/2) {
			s.keepLock()
		}
	})
	s.wg.Go(func() {
		for syncx.Sleep(s.ctx, time.Hour) {
			if err := s.vacuum(); err != nil && s.ctx.Err() == nil {
				s.log.Warn("deleted rows cannot be vacuumed", "member", cfg.Owner.Member, "error", err)
			}
		}
	})
	return s, nil
}

// vacuum removes the dead rows, which may have erased values, unless that was done in the last 20 hours.
// Autovacuum waits until there are many. VACUUM FULL would also clear their bytes, but would block the member.
func (s *Backend) vacuum() error {
	conn, err := s.connect(s.ctx, false)
	defer disconnect(conn)
	if err != nil {
		return err
	}
	var isDue bool
	if err := conn.QueryRow(s.ctx, s.sql.isVacuumDue, s.cfg.Schema).Scan(&isDue); err != nil || !isDue {
		return err
	}
	if _, err := conn.Exec(s.ctx, "SET statement_timeout = 0"); err != nil {
		return err
	}
	_, err = conn.Exec(s.ctx, s.sql.vacuum)
	return err
}

// create creates the schema with its tables, if there is none.
func (s *Backend) create(ctx context.Context, c *pgx.Conn) error {
	var schemas, ours, all int
	if err := c.QueryRow(ctx, s.sql.tables, s.cfg.Schema).Scan(&schemas, &ours, &all); err != nil || ours > 0 {
		return err
	}
	if all > 0 {
		return fmt.Errorf("it holds %d relations that are not ours: %w", all, store.ErrForeign)
	}
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if schemas == 0 { // the role may own this schema without being allowed to create one
			if _, err := tx.Exec(ctx, s.sql.create); err != nil {
				return err
			}
		}
		_, err := tx.Exec(ctx, s.sql.fill, pgx.QueryExecModeSimpleProtocol)
		return err
	})
}

// checkFormat refuses a schema that this version cannot read, before takeOver would write to it.
func (s *Backend) checkFormat(ctx context.Context, c *pgx.Conn) error {
	return store.CheckFormat(func(key []byte) (value []byte, err error) {
		err = c.QueryRow(ctx, s.sql.scan, key, append(slices.Clone(key), 0), 1).Scan(nil, &value)
		if errors.Is(err, pgx.ErrNoRows) {
			return nil, nil
		}
		return value, err
	})
}

// takeOver makes this process the only one that may write the schema, which fences off earlier
// ones. It also checks that no record is missing, and that no earlier start has refused the schema.
func (s *Backend) takeOver(ctx context.Context, c *pgx.Conn) error {
	return pgx.BeginTxFunc(ctx, c, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, s.sql.unhurried); err != nil {
			return err
		}
		var previous, applied, written, have int64
		switch err := tx.QueryRow(ctx, s.sql.takeOver, s.session).Scan(&previous, &applied, &written, &have); {
		case errors.Is(err, pgx.ErrNoRows):
			return fmt.Errorf(`the table "writer" is empty: %w`, store.ErrDamaged)
		case err != nil:
			return err
		case applied < -previous: // see Resume
			return &wentBackError{applied: applied, acknowledged: -previous}
		case have != written:
			return fmt.Errorf("it contains %d records, but %d were written: %w", have, written, store.ErrDamaged)
		}
		s.applied.Store(applied)
		return nil
	})
}

// Resume implements store.Resumer.
func (s *Backend) Resume(ctx context.Context, incarnation uint64) error {
	if s.cfg.Dir == "" {
		return nil
	}
	acknowledged, err := s.mark.open(s.cfg.Dir, incarnation)
	if err != nil {
		return err
	}
	if applied := s.applied.Load(); applied < acknowledged {
		// The schema must remember this too, or an empty data directory would make it look whole. A
		// server that has all writes does not get this note, and opens.
		err := s.do(ctx, s.writer, func(ctx context.Context, c *pgx.Conn) error {
			_, err := c.Exec(ctx, s.sql.refuse, s.session, acknowledged)
			return err
		})
		if err != nil {
			s.log.Warn("the schema cannot record that it lacks writes", "member", s.cfg.Owner.Member, "error", err)
		}
		return &wentBackError{applied: applied, acknowledged: acknowledged}
	}
	return nil
}

// Usage reports how many attempts to reach the database were retried. Its other fields are zero.
func (s *Backend) Usage() store.Usage { return store.Usage{Retries: s.retries.Load()} }

// Space returns zeros, because the server does not report its free disk space.
func (s *Backend) Space() store.Space { return store.Space{} }

// Close ends running calls and closes the connections.
func (s *Backend) Close() error {
	s.stop()
	s.wg.Wait()
	for _, p := range []pool{s.writer, s.readers} {
		for range cap(p) {
			conn := <-p
			if conn != nil && p == s.writer {
				// Release the lock now. The server may notice the end of the session only later, and the
				// next process would have to wait for that.
				ctx, done := context.WithTimeout(context.Background(), closeLimit)
				conn.Exec(ctx, "SELECT pg_advisory_unlock_all()")
				done()
			}
			disconnect(conn)
			defer func() { p <- nil }()
		}
	}
	return s.mark.close()
}

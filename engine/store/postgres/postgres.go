package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"

	"chainmail/engine/core"
	"chainmail/engine/store"
)

// Config has the settings of a store: its database, its owner, and how long to wait for the
// database.
type Config struct {
	DSN          string // a URL or key=value pairs; what it leaves out comes from PGPASSWORD, PGPASSFILE and so on
	Owner        store.Owner
	Schema       string        // default: a name that no other member uses
	Attempt      time.Duration // limit of one attempt, except for reading the store; default 10 s
	RetryTimeout time.Duration // how long to keep trying; default 30 s
	Logger       hclog.Logger
}

// Store is the store of one member. It connects when it needs to, and again after an error.
type Store struct {
	cfg  Config
	log  hclog.Logger
	dsn  *pgx.ConnConfig
	sql  *statements
	ctx  context.Context // ends with Close
	stop context.CancelFunc

	busy    chan struct{} // capacity 1: the goroutine that has put an element in may use the fields below
	conn    *pgx.Conn     // nil: not connected
	start   store.Start   // without what was saved
	applied int64

	retries atomic.Uint64
}

// errFenced is the error for a process whose store another process has opened since.
var errFenced = fmt.Errorf("another process has opened it since: %w", store.ErrInUse)

// Open opens the schema of a member, or creates it. While the database cannot be reached, it tries
// again for as long as Config.RetryTimeout.
func Open(ctx context.Context, cfg Config) (*Store, store.Start, error) {
	if cfg.Attempt == 0 {
		cfg.Attempt = 10 * time.Second
	}
	if cfg.RetryTimeout == 0 {
		cfg.RetryTimeout = 30 * time.Second
	}
	if cfg.Schema == "" {
		cfg.Schema = schemaOf(cfg.Owner)
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	dsn, err := parse(cfg.DSN, cfg.Logger)
	if err != nil {
		return nil, store.Start{}, fmt.Errorf("open store of member %s: %w", cfg.Owner.Member, err)
	}
	dsn.RuntimeParams["application_name"] = "chainmail " + cfg.Owner.Member
	s := &Store{cfg: cfg, log: cfg.Logger.Named("store"), dsn: dsn, busy: make(chan struct{}, 1)}
	s.sql = newStatements(cfg.Schema)
	s.ctx, s.stop = context.WithCancel(context.Background())
	var saved *core.Saved
	err = s.do(ctx, "open", func(attempt context.Context, c *pgx.Conn) (err error) {
		if err := s.create(attempt, c); err != nil {
			return err
		}
		saved, err = s.load(ctx, c) // not limited to an attempt, because a large store takes longer
		return err
	})
	if err != nil {
		s.Close()
		return nil, store.Start{}, err
	}
	start := s.start
	start.Saved = saved
	return s, start, nil
}

// create creates the schema with its tables, if there is none.
func (s *Store) create(ctx context.Context, c *pgx.Conn) error {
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
		return s.fill(ctx, tx)
	})
}

// fill creates the tables of an empty store.
func (s *Store) fill(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, s.sql.fill, pgx.QueryExecModeSimpleProtocol); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, s.sql.identify, format, s.cfg.Owner.ClusterName, s.cfg.Owner.Member, int64(store.NewIncarnation()))
	return err
}

// load reads everything, checks that it is complete, and counts the start.
func (s *Store) load(ctx context.Context, c *pgx.Conn) (*core.Saved, error) {
	saved := &core.Saved{}
	err := pgx.BeginTxFunc(ctx, c, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, s.sql.unhurried); err != nil {
			return err
		}
		entries, err := s.identify(ctx, tx, saved)
		if err != nil {
			return err
		}
		pages, err := loadCopies(ctx, tx, s.sql, saved)
		if err != nil {
			return err
		}
		if have := int64(len(saved.Copies)) + pages; have != entries {
			return fmt.Errorf("it has %d copies and pages, but %d were written: %w", have, entries, store.ErrDamaged)
		}
		s.start.Starts = store.NextStarts(s.start.Starts, store.NewStart(), s.cfg.Owner.Member, s.start.Incarnation, saved.Placement)
		_, err = tx.Exec(ctx, s.sql.boot, int64(s.start.Boot), store.AppendStarts([]byte{}, s.start.Starts))
		return err
	})
	return saved, err
}

// Archive renames the tables to old_copies and old_pages, where a person can look at them, and
// closes the store. When the store is opened again, it is empty and begins a new incarnation. Older
// tables with these names are dropped.
func (s *Store) Archive(ctx context.Context) error {
	err := s.do(ctx, "put away", func(ctx context.Context, c *pgx.Conn) error {
		return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
			var incarnation int64
			if err := tx.QueryRow(ctx, s.sql.state).Scan(&incarnation, nil, nil); err != nil {
				return err
			}
			if uint64(incarnation) != s.start.Incarnation {
				return nil // an earlier attempt has succeeded, and another would drop the old tables
			}
			if _, err := tx.Exec(ctx, s.sql.archive, pgx.QueryExecModeSimpleProtocol); err != nil {
				return err
			}
			return s.fill(ctx, tx)
		})
	})
	return errors.Join(err, s.Close())
}

// identify checks the owner of the store and returns the number of rows that it must have.
func (s *Store) identify(ctx context.Context, tx pgx.Tx, saved *core.Saved) (entries int64, err error) {
	var (
		f                 int
		o                 store.Owner
		clusterID         string
		incarnation, boot int64
		starts, placement []byte
	)
	if err = tx.QueryRow(ctx, s.sql.format).Scan(&f); err == nil && f == format {
		err = tx.QueryRow(ctx, s.sql.identity).Scan(&o.ClusterName, &o.Member, &clusterID,
			&incarnation, &boot, &starts, &s.applied, &entries, &placement)
	}
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return 0, fmt.Errorf("its identity is gone: %w", store.ErrDamaged)
	case err != nil:
		return 0, err
	case f != format:
		return 0, fmt.Errorf("format %d, this version knows %d: %w", f, format, store.ErrFormat)
	case o != s.cfg.Owner:
		return 0, fmt.Errorf("it belongs to %s, not to %s: %w", o, s.cfg.Owner, store.ErrIdentity)
	}
	s.start = store.Start{ClusterID: clusterID, Incarnation: uint64(incarnation), Boot: uint64(boot) + 1}
	if s.start.Starts, err = store.ParseStarts(starts); err != nil {
		return 0, err
	}
	if placement != nil {
		saved.Placement = new(core.Placement)
		if err := json.Unmarshal(placement, saved.Placement); err != nil {
			return 0, fmt.Errorf("placement: %w: %w", store.ErrDamaged, err)
		}
	}
	return entries, nil
}

// loadCopies reads the copies and then their pages, both sorted by key. It returns the number of
// pages.
func loadCopies(ctx context.Context, tx pgx.Tx, sql *statements, saved *core.Saved) (pages int64, err error) {
	var kind, name, promised, stamp []byte
	rows, err := tx.Query(ctx, sql.copies)
	if err != nil {
		return 0, err
	}
	_, err = pgx.ForEachRow(rows, []any{&kind, &name, &promised, &stamp}, func() (err error) {
		r := core.StoredCopy{Key: core.Key{Type: string(kind), Name: string(name)}}
		if r.Meta.Promised, err = parseEpoch(promised); err == nil {
			r.Meta.Stamp, err = parseStamp(stamp)
		}
		saved.Copies = append(saved.Copies, r)
		return err
	})
	if err != nil {
		return 0, err
	}
	var page, data []byte
	var sum int64
	if rows, err = tx.Query(ctx, sql.pages); err != nil {
		return 0, err
	}
	rest := saved.Copies
	tag, err := pgx.ForEachRow(rows, []any{&kind, &name, &page, &stamp, &sum, &data}, func() (err error) {
		k := core.Key{Type: string(kind), Name: string(name)}
		for len(rest) > 0 && rest[0].Key != k {
			rest = rest[1:]
		}
		if len(rest) == 0 {
			return fmt.Errorf("a page of %s belongs to no copy: %w", k.Hashed(), store.ErrDamaged)
		}
		pg := core.Page{Name: string(page), Sum: uint32(sum), Data: data}
		if pg.Stamp, err = parseStamp(stamp); err == nil && pg.Sum != core.PageSum(pg.Name, pg.Data) {
			err = fmt.Errorf("key %s: a page does not match its checksum: %w", k.Hashed(), store.ErrDamaged)
		}
		rest[0].Pages = append(rest[0].Pages, pg)
		return err
	})
	return tag.RowsAffected(), err
}

// Bind notes the cluster that the copies belong to, see [store.Store].
func (s *Store) Bind(ctx context.Context, cluster string) error {
	return s.do(ctx, "bind", func(ctx context.Context, c *pgx.Conn) error {
		if _, err := c.Exec(ctx, s.sql.bind, cluster); err != nil {
			return err
		}
		var bound string
		if err := c.QueryRow(ctx, s.sql.bound).Scan(&bound); err != nil {
			return err
		}
		if bound != cluster {
			return fmt.Errorf("its copies belong to the cluster with id %s, not %s: %w", bound, cluster, store.ErrIdentity)
		}
		return nil
	})
}

// Retries returns how many attempts have failed and were followed by another.
func (s *Store) Retries() uint64 { return s.retries.Load() }

// Close ends running calls and closes the connection.
func (s *Store) Close() error {
	s.stop()
	s.busy <- struct{}{}
	if s.conn != nil {
		// Release the lock now. The server may notice the end of the session only later, and the
		// next process would have to wait for that.
		ctx, done := context.WithTimeout(context.Background(), closeLimit)
		s.conn.Exec(ctx, "SELECT pg_advisory_unlock_all()")
		done()
	}
	s.disconnect()
	<-s.busy
	return nil
}

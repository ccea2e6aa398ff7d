package main

import (
	"cmp"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"chainmail/internal/test/pgtest"
)

// partEtcdRestore makes a new cluster of etcd from a snapshot, whose values are as long as customers.
func partEtcdRestore(keys int, dir string) (values, error) {
	c, err := startProgram(filepath.Join(filepath.Dir(dir), "etcd"), "restore")
	if err != nil {
		return nil, err
	}
	var used time.Duration
	err = c.ask(struct {
		Dir             string
		ValueSize, Keys int
	}{dir, len(customerJSON(keys / 2)), keys}, &used)
	return values{"restore": us(used) / float64(keys)}, cmp.Or(c.stop(), err)
}

// measureCopy exports customers from one server of PostgreSQL as JSON. It counts only the time of that server.
func measureCopy(t *testing.T, rows int) values {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	db, err := pgx.Connect(ctx, pgtest.StartInGate(t).DSN())
	must(db, err)
	defer db.Close(ctx)
	must(db.Exec(ctx, `CREATE TABLE customers (key text PRIMARY KEY, name text, mail text, city text, cents bigint)`))
	must(db.Exec(ctx, `INSERT INTO customers SELECT 'key' || i, 'Customer ' || i, 'c' || i || '@example.com', 'Oslo', i
		FROM generate_series(1, $1) i`, rows))
	must(db.Exec(ctx, `VACUUM customers`))
	must(db.Exec(ctx, `SET max_parallel_workers_per_gather = 0`)) // their time would not count
	backendTime := func() (used time.Duration) {
		must(nil, db.QueryRow(ctx, `SELECT split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::bigint`).Scan((*int64)(&used)))
		return used
	}
	before := backendTime()
	copied, err := db.PgConn().CopyTo(ctx, io.Discard, `COPY (SELECT row_to_json(c) FROM customers c) TO STDOUT`)
	if err != nil || copied.RowsAffected() != int64(rows) {
		t.Fatalf("got %v, %v, want %d rows", copied, err, rows)
	}
	return values{"copy": us(backendTime()-before) / float64(rows)}
}

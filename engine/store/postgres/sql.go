package postgres

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"strings"

	"github.com/jackc/pgx/v5"

	"chainmail/engine/store"
)

// schemaOf returns the name of a member's schema. Member ids have no slash, so no two members
// share a schema.
func schemaOf(o store.Owner) string {
	name := "chainmail/" + o.ClusterName + "/" + o.Member
	if len(name) <= maxIdentifier {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	return strings.ToValidUTF8(name[:maxIdentifier-20], "") + "/" + hex.EncodeToString(sum[:8])
}

// maxIdentifier is the length in bytes to which PostgreSQL cuts a name.
const maxIdentifier = 63

func lockOf(schema string) int64 {
	h := fnv.New64a()
	h.Write([]byte(schema))
	return int64(h.Sum64())
}

// statements has the SQL statements for one schema.
type statements struct {
	lock, tables, create, fill, takeOver, refuse, unhurried string
	state, fence, remove, put, finish, scan, scanBackward   string
	below, truncate, deleteAll, setEntries                  string
	release, measureArchive, dropArchive                    string
	isVacuumDue, vacuum                                     string
}

// relations is the query that tells whether a schema is missing, empty, a store or used for
// something else. It counts the schemas with a name, their tables named "writer" and all their
// relations.
const relations = `SELECT count(DISTINCT n.oid), count(c.oid) FILTER (WHERE c.relname = 'writer'), count(c.oid)
FROM pg_namespace n LEFT JOIN pg_class c ON n.oid = c.relnamespace WHERE n.nspname = $1`

// sessionSettings is the SQL that configures each new connection. It is a statement because
// PgBouncer refuses these settings as connection parameters.
//   - The timeouts and the keepalives make the server end the session of a dead member. TCP sends no
//     keepalive while a reply is unacknowledged, so that case needs tcp_user_timeout.
//   - A commit is durable, also on the synchronous standbys, whatever the server's default is or becomes.
//   - Cached plans are disabled. A plan made for a small table would keep scanning the whole table
//     after it has grown.
const sessionSettings = `SET statement_timeout = %d; SET idle_in_transaction_session_timeout = %[2]d;
SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3; SET tcp_user_timeout = %[2]d;
SET synchronous_commit = on; SET plan_cache_mode = force_custom_plan`

// createRecords is the SQL that creates the table "records". @ stands for the schema.
const createRecords = `CREATE TABLE @records (key bytea PRIMARY KEY, value bytea NOT NULL)`

// inSchema replaces each @ in sql with the qualifier of a schema.
func inSchema(schema, sql string) string {
	return strings.ReplaceAll(sql, "@", pgx.Identifier{schema}.Sanitize()+".")
}

// archiveStatements returns two ways to move all records to the table NAME_records. byTable renames
// the table, and byRow needs no exclusive lock.
func archiveStatements(schema, name string) (byTable, byRow string) {
	table := pgx.Identifier{name + "_records"}.Sanitize()
	byTable = fmt.Sprintf(`DROP TABLE IF EXISTS @%[1]s; ALTER TABLE @records RENAME TO %[1]s; `+createRecords, table)
	byRow = fmt.Sprintf(`CREATE TABLE IF NOT EXISTS @%[1]s (LIKE @records); DELETE FROM @%[1]s;
WITH moved AS (DELETE FROM @records RETURNING key, value) INSERT INTO @%[1]s SELECT * FROM moved`, table)
	return inSchema(schema, byTable), inSchema(schema, byRow)
}

func newStatements(schema string) *statements {
	in := func(sql string) string { return inSchema(schema, sql) }
	return &statements{
		// The server ignores idle_session_timeout here if it is too old to know it.
		lock: `SELECT pg_try_advisory_lock($1), current_setting('fsync') = 'off',
	(SELECT set_config(name, $2, false) FROM pg_settings WHERE name = 'idle_session_timeout')`,
		tables: relations,
		create: "CREATE SCHEMA " + pgx.Identifier{schema}.Sanitize(),
		fill: in(`CREATE TABLE @writer (one bool PRIMARY KEY DEFAULT true CHECK (one),
	session bigint NOT NULL, applied bigint NOT NULL, entries bigint NOT NULL);
INSERT INTO @writer VALUES (true, 0, 0, 0);
` + createRecords),
		measureArchive: `SELECT coalesce(pg_total_relation_size(to_regclass(quote_ident($1) || '.retired_records')), 0)`,
		dropArchive:    in(`DROP TABLE IF EXISTS @retired_records`),
		release:        in(`UPDATE @writer SET session = 0, entries = 0 WHERE session = $1`),

		// The subqueries see the tables as they were before the update.
		takeOver: in(`UPDATE @writer SET session = $1
RETURNING (SELECT session FROM @writer), applied, entries, (SELECT count(*) FROM @records)`),
		refuse: in(`UPDATE @writer SET session = -$2::bigint WHERE session = $1`),

		// unhurried lets the statements of a transaction take any time, unless they wait for a lock.
		unhurried: `SELECT set_config('lock_timeout', current_setting('statement_timeout'), true);
SET LOCAL statement_timeout = 0`,

		state:  in(`SELECT session, applied FROM @writer`),
		fence:  in(`SELECT 1 FROM @writer WHERE session = $1 AND applied = $2 FOR UPDATE`),
		remove: in(`DELETE FROM @records WHERE key = ANY ($1::bytea[])`),
		// xmax is 0 in a new row.
		put: in(`WITH w AS (INSERT INTO @records AS r SELECT * FROM unnest($1::bytea[], $2::bytea[])
ON CONFLICT (key) DO UPDATE SET value = EXCLUDED.value RETURNING (r.xmax = 0) AS fresh)
SELECT count(*) FILTER (WHERE fresh) FROM w`),
		finish: in(`UPDATE @writer SET applied = $1, entries = entries + $2`),
		scan:   in(`SELECT key, value FROM @records WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3`),

		scanBackward: in(`SELECT key, value FROM @records WHERE key >= $1 AND key < $2 ORDER BY key DESC LIMIT $3`),

		isVacuumDue: `SELECT coalesce(last_vacuum < now() - interval '20 hours', true) FROM pg_stat_all_tables
WHERE schemaname = $1 AND relname = 'records'`,
		// To truncate the file, it would take an exclusive lock.
		vacuum: in(`VACUUM (INDEX_CLEANUP ON, TRUNCATE OFF) @records`),

		below:      in(`SELECT array_agg(key), array_agg(value) FROM @records WHERE key < $1`),
		truncate:   in(`TRUNCATE @records`),
		deleteAll:  in(`DELETE FROM @records`),
		setEntries: in(`UPDATE @writer SET entries = $1`),
	}
}

// Package postgres is a store.Backend in a PostgreSQL database. Its records are as durable as the
// database's commits. Every member has its own schema, "chainmail/<cluster name>/<member>":
//
//	writer   one row: session, applied, entries
//	records  key -> value, as package store defines them
//
// One Write is one transaction, with two exchanges with the server. Reads use a few connections of their
// own, so that they do not wait for commits.
//
// Only one process may write. An advisory lock of the session keeps a second process out. The lock
// ends with the connection, so each transaction and each read also checks the row in writer. session is
// a random number that each process sets when it opens the schema. applied counts the transactions.
// After a connection was lost during a commit, it shows whether the commit succeeded. entries counts the
// records, so that an incomplete restore is detected when the schema is opened.
//
// A database goes back if a dump is restored, or if a standby that is behind takes over. So after each
// commit, applied is also written to a high-water file on the member's disk, one for each incarnation.
// A schema with a lower number is refused. The refusal sets session to the negative of the required
// number, so that it holds without the file too. Nothing else records the damage: a server that has all
// writes always opens.
//
// While the server is slow, full or unreachable, a call tries again for as long as Config.RetryTimeout.
// Nothing that depends on it is answered meanwhile. Then the call fails, and the member stops.
//
// The member must connect to the server directly, or through a pooler that keeps sessions. Of several
// hosts, it uses the first one that takes writes.
//
// Applications import this package only to register the store:
//
//	import _ "chainmail/engine/store/postgres"
//
// Config.Store can then be chainmail.StorePostgres. Binaries without this import do not link the
// database driver. The cluster command includes it, but package server does not. The import path
// stays the same in every version.
//
// The Go names in this package may change with every version.
package postgres

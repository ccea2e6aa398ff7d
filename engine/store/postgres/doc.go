// Package postgres keeps the copies of one member in a PostgreSQL database. It is a store.Store
// whose copies are as durable as the database's commits. Every member has its own schema,
// "chainmail/<cluster name>/<member>":
//
//	identity  one row: format, cluster name, member, cluster, incarnation, boot, starts, applied, entries, view (JSON)
//	copies    type, name -> promised epoch, stamp
//	pages     type, name, page -> stamp, CRC-32C over name and data, data
//
// Epochs and stamps are stored as bytes that sort in the same order as they do. One Apply is one
// transaction, with two exchanges with the server.
//
// Only one process may write. An advisory lock of the session keeps a second process out. The lock
// ends with the connection, so each transaction also checks two numbers. boot is raised by the next
// process that opens the store. applied counts the transactions. After a connection was lost during
// a commit, it shows whether the commit succeeded. entries counts the rows of copies and pages, so
// that an incomplete restore is detected.
//
// While the server is slow, full or unreachable, Apply tries again for as long as Config.RetryTimeout.
// Nothing that depends on it is answered meanwhile. Then Apply fails, and the member stops.
//
// The member must connect to the server directly, or through a pooler that keeps sessions. Never
// restore a backup that is older than the member's last start. Drop the schema instead, and the
// member fills from the others.
//
// This package may change with every version.
package postgres

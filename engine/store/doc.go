// Package store persists the state that must survive a restart: the copies of a member, their indexes
// and the member's identity. A Store encodes them as records in a Backend, which is an ordered
// key-value store. The backends are package pebble (the default), package postgres and Memory. Package
// storetest has their contract as a test.
//
// Each store belongs to one incarnation of one member of one cluster. It counts its starts durably, so
// that no epoch is ever used twice. Never restore an older state of a store after its member has
// continued to run: the member would break promises that it has made since. Wipe the store instead.
// The member then begins a new incarnation, which does not count in quorums until it has filled.
//
// Opening a store takes no longer when it has more copies, because they are read on demand. So damage
// may be found only when a record is read. The read then fails, and the member stops. No data is ever
// discarded automatically.
//
// The exception is a start that migrates the records to a new format. It rewrites them in place, in
// batches, and the next start continues after a crash. See migrate.go.
//
// # Records
//
//	key                                             value
//	0 "identity"                                    JSON: format, owner, cluster, incarnation, starts
//	0 "migration"                                   the next key that an unfinished migration converts
//	0 "placement"                                   JSON
//	0 "totals"                                      uptime and counts, in total, by type, and by type and protocol.IndexSet
//	1 name                                          a mark of the core, as a copy without pages
//	2 shard (1) token (8) type name page            a page of a large copy, without its name
//	16+index shard (1) position (8) type 0 1 name   the copy in protocol.ByToken; empty in the other indexes
//
//	copy   flags (1), stamp, [promised epoch], changed, number of pages, [pages]
//	       flags: 1 the promise is the stamp's epoch, 2 the copy is large and its pages are records
//	page   name, 0 if its stamp is that of the copy or else 1 and the stamp, CRC-32C (4), data
//	epoch  version, number, member
//	stamp  epoch, sequence number
//
// Numbers are unsigned varints unless a width is given. Those with a width are big-endian. Strings and
// data begin with their length, except in the keys of indexes, which must sort by type and name. A zero
// byte in the type of such a key is followed by 255. In the record of a page, the stamp is always given.
//
// The Go names in this package may change with every version.
package store

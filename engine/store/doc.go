// Package store persists the state that must survive a restart. Promises and pages are
// durable when Apply returns, and opening the store again returns them. Each store belongs to one
// incarnation of one member of one cluster. It counts its starts durably, so that no epoch is ever
// used twice. Package storetest has the contract as a test, which runs against Memory, Bolt, and
// the PostgreSQL store of package postgres.
//
// A damaged or incomplete store is refused when it is opened, before anything in it is changed. The
// error names the store, its member, the fault and the remedy. No data is ever discarded
// automatically.
//
// Never restore an older state of a store after its member has continued to run: the member would
// break promises that it has made since. Wipe the store instead. The member then begins a new
// incarnation, which does not count in quorums until it has filled.
//
// Bolt is a bbolt file and a WAL. Each call of Apply appends one record to the WAL and
// syncs it. In the background, checkpoints move the records to the bbolt file. The WAL is
// overwritten only after that is durable. It consists of two files, whose format type wal
// describes. When the store is opened, the records that the bbolt file lacks are applied to its
// content in memory.
//
// The bbolt file has these buckets:
//
//	meta    format (1 byte), member, cluster name, cluster, incarnation (8), boot (8), starts (8 each), view (JSON), checksum (8, 8),
//	        WAL (first record that this file lacks (8), which file begins with it (1), next record at the last start or Close (8))
//	copies  key -> promised epoch, stamp
//	pages   key and page name -> stamp, CRC-32C over name and data (4), data
//
// A key is the length and the bytes of its type, then of its name. An epoch is its version, its
// number, and the length and the bytes of the member. A stamp is an epoch and a sequence number.
// Numbers are unsigned varints unless a width is given. The checksum is the number of all other
// entries and the sum of their FNV-1a hashes.
//
// bbolt maps its file and trusts its content. So the length, the meta pages and every page in use
// are checked before bbolt opens the file. The checksums are verified afterwards.
//
// This package may change with every version.
package store

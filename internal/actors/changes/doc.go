// Package changes tells the watchers of a prefix what the owners of its keys have committed.
//
// Each member has a [Hub]. For each prefix that somebody polls, the Hub keeps the latest commit of each
// key in memory, for a few seconds. A watcher polls the Hubs of all members with a [Cursor]. A Hub knows
// nothing about its watchers, so a slow one costs nothing. It learns of a gap instead, and lists the
// prefix again; see calls.WatchAll.
//
// An owner publishes a write before it acknowledges it. A write with an unknown outcome may take effect
// without being published.
//
//	answer   cursor, 1 after a gap or else 0, changes
//	cursor   ID of the log, sequence number
//	change   key, stamp, and 1 with the pages or 0 without
//
// Numbers, strings and pages are encoded as in package binenc.
package changes

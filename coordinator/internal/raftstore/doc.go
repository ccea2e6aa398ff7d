// Package raftstore keeps the log, the vote and the snapshots of hashicorp/raft on disk. It adds what Raft
// assumes and bbolt lacks: checksums (checksums.go), a check at the start that nothing is lost (stores.go),
// and the skipping of entries that no version can apply (sanitize.go).
//
// The stores are safe for concurrent use. After a failed write, the member must stop; see Stores.Broken.
package raftstore

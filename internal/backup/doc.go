// Package backup makes the scheduled backups of a cluster, and finds them for a restore.
//
// The Raft leader saves snapshots into a directory of its destination that is named by the cluster's ID:
//
//	CLUSTER/0000000041-20270105T200000Z-full.snap
//	CLUSTER/0000000043-20270105T201500Z-since-41.snap
//
// A name has the number of the backup, the cluster time at which it began, and the number of its base.
// The number is the placement version at which the snapshot began. So it is unique, and orders the
// backups whatever the clocks show. A full backup and those that are based on it form a chain.
// Backups go on during a restore. Their trailers say so, and the names of those that begin in it end with
// -restoring.snap.
//
// The listing of that directory is the only state. A new leader ends the running snapshot of the
// old one, deletes its unfinished file, and goes on from the newest backup. A deposed leader does no
// harm meanwhile: it can read no page of a snapshot that has ended, a file that it completes is
// valid, and it deletes only what is older than a full backup that it has just verified.
//
// A backup counts once it has been read back. The leader then audits the newest chain, and begins another
// after any damage. Open chooses a backup for a reader, and keeps retention from it with a lease.
package backup

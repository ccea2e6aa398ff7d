// Package scan reads many keys at once: listings, queries of indexes, undelivered messages, and backups.
//
// It activates no key. It asks all members for their copies, and takes a copy that a majority of its replicas
// has. Only for a key whose replicas disagree, or that may have expired, does it ask the owner.
//
//	list.go                  listings and queries, and the rule for majorities
//	permit.go                the memory of listings for callers outside the program
//	settle.go                keys whose replicas disagree, and large copies
//	snapshot.go, buckets.go  backups, which read each copy from one replica
//	bytoken.go               the scan of one type, which reads as a backup does
//	sums.go, plan.go         the sums by which backups choose that replica, and skip unchanged buckets
//	run.go                   the records of a busy key, of which backups read only the changed ones
//	answers.go               what the answers of members have in common
//	messages.go              undelivered messages and dead letters
//	records.go               the records with the outcomes of one actor
//
// A result is complete, or the call fails. A Scanner is safe for concurrent use.
package scan

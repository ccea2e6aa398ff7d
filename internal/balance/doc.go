// Package balance compares members with their fair shares of a cluster's work and data, and plans the
// moves of hot keys that even out the work. It is pure: the leader feeds a Balancer with samples, and
// proposes what it returns. A new leader begins without samples.
//
//	load.go, shares.go    what `cluster top` shows
//	balancer.go           when to move keys
//	plan.go               which keys to move, and where
//	reserve.go            which member to reserve for one key
package balance

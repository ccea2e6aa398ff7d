// Package chainmailtest runs a cluster of real members inside a test, on a network in memory.
//
// New starts a cluster, and the test's cleanup stops it. A Cluster can add, remove, kill and restart
// members, and cut the links between them. Inside a testing/synctest bubble it runs in virtual time,
// so timeouts and reminders cost no real time.
package chainmailtest

// Package kvhistory is a workload of gets, puts, deletes and compare-and-swaps whose history is
// checked for linearizability. The tests of processes and of whole members share it.
//
// It is made to show a write that takes effect after its caller got a definite outcome. Most visits
// of a key make a write that changes nothing, and then a write after which the first one would change
// something. The next visit begins with a read, so no later write hides the effect. Use enough keys
// that visits of one key are seconds apart.
package kvhistory

// Package whole runs whole members through the public API, in virtual time and over a network in
// memory. One seed decides everything: the cluster, its options, the work, and the faults. Every
// answer is compared with a model. Each seed has two runs.
//
// The run "faults" has overlapping faults, low limits and long rests. It checks how long calls take.
//
//	script.go   draws a script from a seed
//	world.go    the members, their network, clocks and disks
//	events.go   carries out the faults and changes of a script
//	calls.go    carries out the work
//	register.go, ledger.go  the models that answers are compared with
//	load.go     knows which errors the limits may cause
//	progress.go knows which calls must succeed
//	rest.go     what must hold when all faults have ended, and after days
//
// The run "features" uses deletes, watchers, locks, queues, reminders and restores, beside a second
// cluster and the actions of an operator. It checks guarantees 12 to 17.
//
//	features.go draws a script from a seed, and runs it
//	fleet.go    the processes of both clusters
//	steps.go    carries out the faults and the operator's actions
//	accounts.go an actor type in two schema versions
//	worker.go   carries out the work, and has its model
//
// The same seed always leads to the same script. But the order in which goroutines run is not
// fixed, so a rare failure may need several runs of its seed.
//
// This package may change with every version.
package whole

// Package whole runs whole members through the public API, in virtual time and over a network in
// memory. One seed decides everything: the cluster, its options, the work, and the faults. Every
// answer is compared with a model. Each seed has two runs.
//
// The run "faults" has overlapping faults, low limits and long idle periods. It checks how long calls take.
//
//	script.go   draws a script from a seed
//	world.go    the members, their network, clocks and disks
//	events.go   runs the faults and changes of a script
//	incidents.go  long outages, and removals by an operator
//	stores.go   missing and cloned stores
//	supervisor.go  restarts processes, and checks why they have ended
//	ring.go     checks that the ring is what the operator last asked for
//	links.go    which links are broken or slow
//	calls.go, deleter.go, web.go  the workload
//	register.go, ledger.go  the models that answers are compared with
//	limits.go   the model of which errors the limits may cause
//	progress.go which calls must succeed, and how fast
//	final.go    what must hold after the last fault, and after an idle period
//
// The run "features" uses deletes, watchers, locks, queues, reminders, durable messages, TTL, workflows, indexes,
// topics and restores, beside a second cluster and the actions of an operator.
//
//	features.go draws a script from a seed, and runs it
//	fleet.go    the processes of both clusters
//	steps.go    runs the faults and the operator's actions
//	accounts.go an actor type in two schema versions
//	purses.go   an actor type that sends durable messages, and values with a TTL
//	tills.go    an actor type whose programs differ in the fields of a message
//	trips.go    a workflow in two programs, and its model
//	citizens.go an actor type with indexes, a change feed and a watcher of all its keys
//	badges.go   an actor type whose programs differ in their indexes, and its model
//	worker.go   the workload and its model
//
// The same seed always leads to the same script. But the order in which goroutines run is not
// fixed, so a rare failure may need several runs of its seed.
//
// This package may change with every version.
package whole

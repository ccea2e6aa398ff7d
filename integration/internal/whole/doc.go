// Package whole runs whole members through the public API, in virtual time and over a network in
// memory. One seed decides everything: the cluster, its options, the work, and the faults. Every
// answer is compared with a model.
//
// Two workloads run side by side. Callers use plain keys; their model knows which calls must
// succeed, how fast, and what the limits may refuse. Workers use watchers, locks, queues, reminders,
// durable messages, TTL, workflows, indexes, topics, logs and restores. Both meet every kind of
// fault. Some scripts with low limits have no workers, because only then can each refusal be predicted.
//
// The run:
//
//	script.go        draws a script from a seed
//	run.go           runs it
//	world.go         the model of the members, which run on a chainmailtest.Network
//	links.go         which links are broken or slow
//	supervisor.go    restarts processes, and checks why they have ended
//	ring.go          checks that the ring is what the operator last asked for
//	final.go         what must hold after the last fault, and after an idle period
//	scans.go         compares scans by token with lists
//
// The faults. Events happen at fixed times and overlap. Steps follow each other meanwhile:
//
//	faults.go        lists all of them
//	events.go        faults of links, disks and processes
//	steering.go      cordons, owners that an operator names, and new weights
//	clocks.go        wall clocks that jump by days
//	suspensions.go   a member that returns with stopped clocks
//	steps.go         draws and runs the steps
//	lifecycle.go     steps with long outages, and removals by an operator
//	outages.go       zones, small disks, and operators who act at the same time
//	swaps.go         replacements whose new member inherits tokens, with aborts and leavers that return
//	pinned.go        steps whose victims get pinned keys
//	stores.go        steps with missing, cloned and lost stores
//	maintenance.go   steps with rollouts, lost stores, and a second cluster at a member's address
//	rollouts.go      rolling updates with stalls and rollbacks, under sign-ups and lookups
//	rebuilds.go      those that change the values of indexes
//	canaries.go      a change of an index function that arrives on new members, and that one write shows
//
// The callers:
//
//	calls.go, deleter.go, http.go  the workload
//	register.go, ledger.go        the models that answers are compared with
//	limits.go        which errors the limits may cause
//	progress.go      which calls must succeed, and how fast
//
// The workers:
//
//	features.go      starts them, and has what they share
//	worker.go        the workload and its model
//	periods.go       when calls may fail, and when writes may be lost
//	conditional.go   writes that depend on the state, and the check of their history
//	routes.go        sends those through members, the client and HTTP
//	schemas.go       an actor type in two schema versions
//	messages.go      durable messages, and values with a TTL
//	idempotency.go   repeated calls, across programs, deletes, erasures, expiry and records
//	restores.go      repeated calls, across restores of a key, a type and everything
//	payouts.go       messages, runs and TTLs in old snapshots, whose restores must repeat no work
//	positions.go     readers of a topic and a log, which keep their positions through restores and losses
//	newcluster.go    an old snapshot in a new cluster, whose program has removed types, indexes and logs
//	workflows.go     a workflow in two programs
//	invoices.go      one whose programs rename a step, and differ in the fields of a result
//	indexes.go       indexes, a change feed and a watcher of all keys
//	founding.go      a cluster that is founded from that snapshot, while its founders crash and lose their disks
//	chats.go         a log that is trimmed, redacted, deleted and restored, and its segments
//	followers.go     its followers and readers
//	releases.go      programs that differ in their schema, indexes and messages
//	fields.go        messages that set fields which some programs lack
//
// The same seed always leads to the same script. But the order in which goroutines run is not
// fixed, so a rare failure may need several runs of its seed.
package whole

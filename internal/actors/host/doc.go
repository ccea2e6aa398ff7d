// Package host runs the actors of one member. It holds the untyped definition of an actor type
// ([Type], [Method]), of which package actor is the generic layer. A [Host] is the engine's Runner: it
// loads a state from its pages, runs a handler on it, and returns the changed pages. It also implements
// what handlers use: containers, timers, reminders, durable messages and schema migration.
//
// Handlers of one key run one at a time. A Type must not be changed after a Host has it. Everything else
// is safe for concurrent use unless its comment says otherwise.
//
// To follow a call, begin with Host.Run in host.go, and go on to delivery.go, instance.go and state.go.
// These files define a type:
//
//	type.go, method.go, internalmethods.go    a Type and its methods; the methods that every type has
//	shape.go                                  its fields, as members compare them in a rollout
//	message.go                                its messages, which must lose no field that is set
//	programs.go                               which fields the programs of other members have
//	json.go, show.go, containerjson.go        its messages, states and containers as JSON
//	portable.go, portablelog.go               its states and logs as an export has them
//
// These run its handlers:
//
//	host.go, activation.go                    the Runner, and what it keeps for each activation
//	delivery.go                               chooses between a call, a durable message and a wake-up
//	instance.go, builtin.go                   one turn of an application's actor; of kv or counter
//	turn.go, context.go, redact.go            what a handler may do; its context; keys in its errors
//	outcomes.go, records.go                   calls with an idempotency key; older and restored outcomes
//	delete.go, watch.go                       an operator's delete; watchers and change feeds
//	import.go                                 checks and stores an imported state
//	erase.go, erasure.go                      the write that erases a key; the work that completes it
//
// These store its state:
//
//	state.go                                  the fields of a state as pages
//	settle.go                                 keeps the fields in memory as their pages have them
//	container.go, pages.go                    a Map, List or Blob, and its pages
//	header.go, names.go                       the bounds of a List or Blob; the sorted names of entries
//	log.go                                    a Log; package logs has its pages and its segments
//	migrate.go, migrateidle.go                schema versions; the conversion of idle keys
//	index.go, indexbuild.go                   secondary indexes in each write, and for existing keys
//	trial.go, meaning.go                      tries both on stored states; the fields that Migrate changes
//	unique.go, find.go                        the claims of unique values; queries
//
// These schedule work for it:
//
//	timers.go, reminders.go, cron.go          timers; reminders and TTLs; cron expressions
//	send.go, jobs.go, token.go                durable messages; the targets of cron jobs; fencing tokens
//
// A page that cannot be decoded fails the calls of its key, and is never read as a zero value.
package host

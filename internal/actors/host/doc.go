// Package host runs the actors of one member. It holds the untyped definition of an actor type
// ([Type], [Method]), of which package actor is the generic layer. A [Host] is the engine's Runner: it
// loads a state from its pages, runs a handler on it, and returns the changed pages. It also implements
// what handlers use: containers, timers, reminders, durable messages and schema migration.
//
// Handlers of one key run one at a time. A Type must not be changed after a Host has it. Everything else
// is safe for concurrent use unless its comment says otherwise.
package host

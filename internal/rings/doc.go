// Package rings is a process-wide cache of rings. Building a ring of a hundred members takes 10
// ms, and the membership state machine and the engine need the same rings. The package also caches
// which replica sets the latest step changes.
package rings

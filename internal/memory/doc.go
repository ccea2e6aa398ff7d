// Package memory detects when a member's process is close to its memory limit, and then makes the
// member shed load.
//
// The limit is the soft limit of the Go runtime, which GOMEMLIMIT or debug.SetMemoryLimit sets.
// Without a limit, there is always enough memory.
//
// With such a limit, the runtime may let garbage fill the heap up to the limit before it collects,
// so the heap size is not a useful signal. A Gauge measures the live heap after each garbage
// collection instead. That still includes garbage allocated during the collection, so it uses the
// minimum over several collections. If it needs a measurement and no collection happens, it forces
// one.
package memory

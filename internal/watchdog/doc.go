// Package watchdog detects that a process hangs or is short of memory.
//
// # Stalls
//
// A [Watch] detects operations that hang and so cannot report it themselves: a disk write that
// does not return, or an event loop that makes no progress.
//
// The age of an operation is measured in calls of Look, not in wall time. The owner of a Watch
// calls Look at regular intervals. So the time during which the process was suspended does not
// count, and operations get more time on a machine that is too busy to call Look on schedule.
//
// Begin and Loop do nothing on a nil *Watch. All methods are safe for concurrent use.
//
// # Memory
//
// A [Gauge] detects when the process is close to its memory limit, and a [Saver] then makes the
// member shed load.
//
// The limit is a [ProcessLimit], or else the soft limit of the Go runtime. Without a limit, there is
// always enough memory.
//
// With such a limit, the runtime may let garbage fill the heap up to the limit before it collects,
// so the heap size is not a useful signal. A Gauge measures the live heap after each garbage
// collection instead. That still includes garbage allocated during the collection, so it uses the
// minimum over several collections. If it needs a measurement and no collection happens, it forces
// one.
package watchdog

// Package restore merges a snapshot into a running cluster. [Run] is the only way to do that: the command
// line passes it an HTTP client, and a Go program its own [Member].
//
// A restore takes these steps:
//
//  1. It reads the whole snapshot, and writes nothing if that is damaged.
//  2. It pauses delivery for the selected keys, and registers the saved types that the cluster lacks.
//  3. It writes the records of outcomes, then the keys, then the segments of logs.
//  4. It ends the pause. After an error the pause stays, because the keys disagree on which messages have run.
//
// # Saved work
//
// A snapshot contains work: undelivered messages, reminders and open runs. A restore continues it only if
// none of it can have run here, and all keys agree on it. That holds for a whole snapshot of another cluster that
// has no flaw, while membership.Delivery.IsNew. The command that begins the pause checks that again. Any other
// restore holds the work for an operator. The owner of each key does that, because only it knows the cluster time
// and the live pages; see messages.Hold.
package restore

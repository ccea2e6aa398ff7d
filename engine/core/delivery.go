package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// maxPreImagePrefix is the number of bytes by which the key name of a pre-image may exceed the
// limit for key names, to allow for its prefix.
const maxPreImagePrefix = 128

// resumeInterval is the pause between two scans for keys with undelivered durable messages.
const resumeInterval = 1000 * ms

// fetchWait is how long an activation is safe from eviction after it has delivered durable
// messages, moved outcomes, or told a caller to retry. It may be waiting for an answer that only it
// can use.
const fetchWait = 1000 * ms

// resumeDelivery prompts a key with undelivered durable messages to continue their delivery, and
// activates it if needed. It reports false if the scan must try the key again later. A draining
// member still delivers the messages of the keys that it owns.
func (w *sweep) resumeDelivery(e *protocol.Entry) bool {
	a := w.writerOf(e.Key)
	switch {
	case w.cluster.placement.Delivery.IsPaused(e.Key.Type, e.Key.Name):
		// The messages stay in the index, where a scan finds them after the pause.
	case a == nil:
		return !w.canRun(e.Key) || w.start(e.Key, protocol.ResumeMethod)
	case w.owner.renewed(a.id) == nil || a.ending != "":
		// The activation runs no more messages. A later scan of the key's owner starts another.
	case !slices.ContainsFunc(a.mailbox, func(h *queuedMessage) bool { return h.Method == protocol.ResumeMethod }):
		w.owner.runInternal(a, protocol.ResumeMethod)
	}
	return true
}

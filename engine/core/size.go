package core

import (
	"fmt"
	"maps"
	"slices"
)

// copySize holds the sizes in bytes of a key's state and of its durable messages, to check them
// against their limits. Dedup pages do not count.
type copySize struct{ state, messages int32 }

// add adds n bytes to the size of the state or to that of the durable messages, whichever the
// named page belongs to.
func (s *copySize) add(page string, n int) {
	switch {
	case IsMessagePage(page):
		s.messages += int32(n)
	case !IsDedupPage(page):
		s.state += int32(n)
	}
}

func (s copySize) total() int { return int(s.state) + int(s.messages) }

// FreeBytes returns by how many bytes the actor's state may grow.
func (e *Execute) FreeBytes() int { return max(e.maxStateBytes-int(e.size.state), 0) }

// MessageBytes returns the size of the pages that hold the key's durable messages, see
// IsMessagePage.
func (e *Execute) MessageBytes() int { return int(e.size.messages) }

// Check tells the runner in advance whether the Core will accept a handler's changes. It returns
// CodeOK, or the error that the caller would get because they exceed a limit or a disk is full.
func (e *Execute) Check(changes []Change) Result {
	_, refusal := e.checkChanges(changes)
	return refusal
}

// checkChanges returns the size that the key would have after a handler's changes, or a refusal if
// they exceed a limit or a disk is full.
func (e *Execute) checkChanges(changes []Change) (size copySize, refusal Result) {
	refuse := func(code Code, format string, args ...any) (copySize, Result) {
		return copySize{}, Result{Code: code, Text: fmt.Sprintf(format, args...)}
	}
	for _, ch := range changes {
		if len(ch.Name) > e.maxNameBytes && !IsMessagePage(ch.Name) {
			return refuse(CodeRejected, "a page of %s has a name of %d bytes; at most %d are allowed", e.Key, len(ch.Name), e.maxNameBytes)
		}
	}
	isOfActor := func(ch Change) bool { return ch.Name != ActivePage && IsStatePage(ch.Name) } // even a read may add ActivePage
	size = e.sizeAfter(changes)
	switch grows := size.state > e.size.state; {
	case grows && e.fullReplica != "" && MethodOf(e.Method).StoresCall:
		return refuse(CodeOverloaded, "the idempotency key cannot be stored, because the disk of member %s is almost full; "+
			"delete keys without an idempotency key, add a member or enlarge that disk", e.fullReplica)
	case !hasLimits(e.Key):
		// The size of such an internal key follows from states and messages that have limits.
	case grows && int(size.state) > e.maxStateBytes:
		// Only growth is refused, so that a state above a lowered limit can still shrink.
		return refuse(CodeRejected, "state of %s would take %d bytes; at most %d are allowed", e.Key, size.state, e.maxStateBytes)
	case size.total() > max(e.size.total(), MaxKeyBytes):
		// A copy must fit into one message between members, or it could not be handed off.
		return refuse(CodeOverloaded, "%s would take %d bytes with its undelivered messages; at most %d are allowed; "+
			"to see what they wait for, run: cluster messages list", e.Key, size.total(), MaxKeyBytes)
	case grows && e.fullReplica != "" && slices.ContainsFunc(changes, isOfActor):
		// The key has no quorum without the full replica, which relies on the owner to refuse
		// this.
		return refuse(CodeOverloaded, "state of %s cannot grow, because the disk of its replica %s is almost full; "+
			"delete keys, add a member or enlarge that disk", e.Key, e.fullReplica)
	}
	return size, Result{}
}

// sizeAfter returns the size that the key would have after changes.
func (e *Execute) sizeAfter(changes []Change) copySize {
	size := e.size
	stateDeleted := false
	var changed map[string]int // sizes of the pages changed so far; nil if only one is changed
	for i, ch := range changes {
		if ch.Name == "" && ch.Delete {
			// This deletes the whole state, including earlier changes, but no durable messages.
			size.state = 0
			stateDeleted = true
			maps.DeleteFunc(changed, func(page string, _ int) bool { return IsStatePage(page) })
			continue
		}
		if IsDedupPage(ch.Name) {
			continue // the dedup table has its own limit
		}
		// The change replaces the result of an earlier change, or else the page in e.State.
		old, changedBefore := changed[ch.Name]
		deletedBefore := stateDeleted && !IsMessagePage(ch.Name)
		if data, ok := e.State.Data(ch.Name); ok && !changedBefore && !deletedBefore {
			old = PageSize(ch.Name, data)
		}
		n := 0
		if !ch.Delete {
			n = PageSize(ch.Name, ch.Data)
		}
		size.add(ch.Name, n-old)
		// Most writes change one page, so allocate the map only if a later change will read it.
		counts := func(later Change) bool { return !IsDedupPage(later.Name) }
		if changed == nil && slices.ContainsFunc(changes[i+1:], counts) {
			changed = make(map[string]int, len(changes))
		}
		if changed != nil {
			changed[ch.Name] = n
		}
	}
	return size
}

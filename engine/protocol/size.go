package protocol

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// CopySize holds the sizes in bytes of a key's state, of its durable messages and of its outcomes, to
// check them against their limits. Dedup pages do not count.
type CopySize struct{ State, Messages, Outcomes int32 }

// Add adds n bytes to the size of the part to which the named page belongs.
func (s *CopySize) Add(page string, n int) {
	switch {
	case IsStatePage(page):
		s.State += int32(n)
	case IsOutcomePage(page):
		s.Outcomes += int32(n)
	case IsMessagePage(page):
		s.Messages += int32(n)
	}
}

func (s CopySize) total() int { return int(s.State) + int(s.Messages) + int(s.Outcomes) }

// FreeBytes returns by how many bytes the actor's state may grow.
func (e *Execute) FreeBytes() int { return max(e.MaxStateBytes-int(e.Size.State), 0) }

// MessageBytes returns the size of the pages that hold the key's durable messages, see
// IsMessagePage.
func (e *Execute) MessageBytes() int { return int(e.Size.Messages) }

// Check tells the runner in advance whether the Core will accept a handler's changes. It returns
// CodeOK, or the error that the caller would get because they exceed a limit or a disk is full.
func (e *Execute) Check(changes []Change) Result {
	_, refusal := e.CheckChanges(changes)
	return refusal
}

// CheckChanges returns the size that the key would have after a handler's changes, or a refusal if
// they exceed a limit or a disk is full.
func (e *Execute) CheckChanges(changes []Change) (size CopySize, refusal Result) {
	refuse := func(code Code, format string, args ...any) (CopySize, Result) {
		return CopySize{}, Result{Code: code, Text: fmt.Sprintf(format, args...)}
	}
	for _, ch := range changes {
		maximum := e.MaxNameBytes
		if IsMessagePage(ch.Name) || IsOutcomePage(ch.Name) {
			maximum = maxMessagePageName
		}
		if len(ch.Name) > maximum {
			return refuse(CodeRejected, "a page of %s has a name of %d bytes; at most %d are allowed",
				e.Key, len(ch.Name), maximum)
		}
	}
	isOfActor := func(ch Change) bool { return ch.Name != ActivePage && IsStatePage(ch.Name) } // even a read may add ActivePage
	// A full key must still be able to record that an index has skipped it.
	isLimited := slices.ContainsFunc(changes, func(ch Change) bool { return !strings.HasPrefix(ch.Name, IndexSetPrefix) })
	size = e.sizeAfter(changes)
	grows := size.State > e.Size.State
	// A record keeps its outcome as its state. A full replica must get no new outcome in either form.
	addsOutcome := size.Outcomes > e.Size.Outcomes || grows && IsRecordType(e.Key.Type)
	// A delete frees space, so the fencing token or the mark that it leaves must not prevent it.
	isOutcome := func(ch Change) bool { return IsOutcomePage(ch.Name) && !IsKeptPage(ch.Name) }
	switch {
	case addsOutcome && e.FullReplica != "" && (grows || slices.ContainsFunc(changes, isOutcome)):
		return refuse(CodeOverloaded, "the idempotency key cannot be stored, because the disk of member %s is almost full; "+
			"delete keys without an idempotency key, add a member or enlarge that disk", e.FullReplica)
	case !HasLimits(e.Key):
		// The size of such an internal key follows from states and messages that have limits.
	case grows && isLimited && int(size.State) > e.MaxStateBytes && !MethodOf(e.Method).MayExceedState:
		// Only growth is refused, so that a state above a lowered limit can still shrink.
		return refuse(CodeRejected, "state of %s would take %d bytes; at most %d are allowed", e.Key, size.State, e.MaxStateBytes)
	case size.total() > max(e.Size.total(), MaxKeyBytes):
		// A copy must fit into one message between members, or it could not be handed off.
		return refuse(CodeOverloaded, "%s would take %d bytes with its undelivered messages and outcomes; "+
			"at most %d are allowed; to see what messages wait for, run: cluster messages list", e.Key, size.total(), MaxKeyBytes)
	case grows && e.FullReplica != "" && slices.ContainsFunc(changes, isOfActor):
		// The key has no quorum without the full replica, which relies on the owner to refuse
		// this.
		return refuse(CodeOverloaded, "state of %s cannot grow, because the disk of its replica %s is almost full; "+
			"delete keys, add a member or enlarge that disk", e.Key, e.FullReplica)
	}
	return size, Result{}
}

// sizeAfter returns the size that the key would have after changes.
func (e *Execute) sizeAfter(changes []Change) CopySize {
	size := e.Size
	stateDeleted := false
	var changed map[string]int // sizes of the pages changed so far; nil if only one is changed
	for i, ch := range changes {
		if ch.Name == "" && ch.Delete {
			// This deletes the whole state, including earlier changes, but no other pages.
			size.State = 0
			stateDeleted = true
			maps.DeleteFunc(changed, func(page string, _ int) bool { return IsStatePage(page) })
			continue
		}
		if IsDedupPage(ch.Name) {
			continue // the dedup table has its own limit
		}
		// The change replaces the result of an earlier change, or else the page in e.State.
		old, changedBefore := changed[ch.Name]
		deletedBefore := stateDeleted && IsStatePage(ch.Name)
		if data, ok := e.State.Data(ch.Name); ok && !changedBefore && !deletedBefore {
			old = PageSize(ch.Name, data)
		}
		n := 0
		if !ch.Delete {
			n = PageSize(ch.Name, ch.Data)
		}
		size.Add(ch.Name, n-old)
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

// PageData returns the bytes of the data of pages, without their names.
func PageData(pages []Page) (n int) {
	for i := range pages {
		n += len(pages[i].Data)
	}
	return n
}

// PageDataOf returns PageData of all pages in a message.
func PageDataOf(b Body) (n int) {
	var entries []SentCopy
	switch b := b.(type) {
	case *Accept:
		return PageData(b.Pages)
	case *Prepare:
		return PageData(b.Pages)
	case *Promise:
		return PageData(b.Pages)
	case *RangesCopied:
		entries = b.Entries
	case *KeyPulled:
		entries = b.Entries
	case *Fetched:
		entries = b.Entries
	case *Offer:
		entries = b.Entries
	}
	for i := range entries {
		n += PageData(entries[i].Pages)
	}
	return n
}

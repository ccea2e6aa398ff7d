package kinds

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// Restored tells what a restore from a snapshot has done with one key.
type Restored byte

// The possible results of restoring one key from a snapshot.
const (
	Written Restored = iota + 1 // the key has the state of the snapshot now
	Same                        // it had that state already
	Kept                        // it has a different state, and overwrite was not set
	Skipped                     // it is derived from other keys, or has only the mark of an erasure
	Expired                     // the TTL of the saved state has passed
	Erased                      // the key was erased after the snapshot
)

// Held counts the saved work that waits for an operator, or is skipped; see RestoreOptions.Hold.
type Held struct{ DeadLetters, PausedRuns, SkippedTicks int }

// RestoreAnswer is the answer to the restore of one key.
type RestoreAnswer struct {
	Restored
	Held
}

func (a RestoreAnswer) encode() []byte {
	b := []byte{byte(a.Restored)}
	if a.Held == (Held{}) {
		return b
	}
	for _, n := range [...]int{a.DeadLetters, a.PausedRuns, a.SkippedTicks} {
		b = binenc.AppendNumber(b, uint64(n))
	}
	return b
}

// ParseRestored decodes the answer to a restore.
func ParseRestored(b []byte) (RestoreAnswer, error) {
	r := binenc.NewReader(b)
	a := RestoreAnswer{Restored: Restored(r.Byte())}
	if r.More() {
		a.Held = Held{DeadLetters: int(r.Number()), PausedRuns: int(r.Number()), SkippedTicks: int(r.Number())}
	}
	if !r.Whole() || a.Restored < Written || a.Restored > Erased {
		return RestoreAnswer{}, fmt.Errorf("cannot decode an answer of %d bytes as the result of a restore", len(b))
	}
	return a, nil
}

// RestoreOptions say what a restore may do. The zero value restores only keys that have no state.
type RestoreOptions struct {
	Overwrite bool `json:"overwrite,omitempty"` // also replace a state that differs
	// DryRun changes nothing. The result is then Kept for a state that differs, also with Overwrite.
	DryRun bool `json:"dry_run,omitempty"`
	// Hold makes the saved work that may have run wait for an operator. It needs upgrade.HeldWork. The segment of
	// a topic has no work, and is then restored only if its partition lists it, which must have been restored before.
	Hold bool `json:"hold,omitempty"`
	// Pause is the ID of the membership.RunningRestore without which the owner refuses the key, or "". It needs
	// upgrade.HeldWork too.
	Pause string `json:"-"`
}

// laterOptions precedes Hold and Pause, if either is set. An older owner reads it as a page without a name, and
// refuses the request.
const laterOptions = "\x00\x00"

// AppendRestore encodes the request that restores a key to the pages that it had in a snapshot.
func AppendRestore(b []byte, pages map[string][]byte, o RestoreOptions) []byte {
	b = binenc.AppendBool(binenc.AppendBool(b, o.Overwrite), o.DryRun)
	if o.Hold || o.Pause != "" {
		b = binenc.Append(binenc.AppendBool(append(b, laterOptions...), o.Hold), o.Pause)
	}
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		b = binenc.Append(binenc.Append(b, name), pages[name])
	}
	return b
}

// ParseRestoreOptions decodes the beginning of the result of AppendRestore, and returns the rest.
func ParseRestoreOptions(body []byte) (o RestoreOptions, pages []byte) {
	r := binenc.NewReader(body)
	o.Overwrite = r.Byte() == 1
	o.DryRun = r.Byte() == 1
	if bytes.HasPrefix(r.Rest(), []byte(laterOptions)) {
		r.Take(uint64(len(laterOptions)))
		o.Hold = r.Byte() == 1
		o.Pause = r.Text()
	}
	return o, r.Rest()
}

// ParseRestore decodes the result of AppendRestore. It reports false unless that has valid pages.
func ParseRestore(body []byte) (pages []protocol.Page, o RestoreOptions, ok bool) {
	o, body = ParseRestoreOptions(body)
	r := binenc.NewReader(body)
	for size := 0; r.More(); {
		p := protocol.Page{Name: r.Text(), Data: r.Bytes()}
		size += protocol.PageSize(p.Name, p.Data) // checked here, because tiny pages take much memory
		isInOrder := len(pages) == 0 || pages[len(pages)-1].Name < p.Name
		if !MayBeSaved(p.Name) || !isInOrder || size > protocol.MaxKeyBytes {
			r.Fail()
		}
		pages = append(pages, p)
	}
	return pages, o, !r.Bad() && len(pages) > 0
}

// MayBeSaved reports whether a snapshot may have a page with this name.
func MayBeSaved(page string) bool { return page != "" && !protocol.IsDedupPage(page) }

// Restore is the restore of one key to the pages from a snapshot.
//
// The outcomes of idempotency keys go with the state. A key that gets the saved state gets the saved
// outcomes in place of its own, and a key that keeps another state gets none.
//
// The saved pages of indexes are dropped, because another key may have taken a unique value since. The key
// keeps its terms, but counts as unindexed until the runner has brought them up to date.
type Restore struct {
	RestoreOptions
	Saved protocol.Pages
	// Live has the pages of the key that Saved is compared with, and replaces. Its other messages stay.
	Live      protocol.Pages
	Held      Held // of Saved
	MaxSchema int  // pages with a higher schema version are rejected
	Now       due.Wall

	e *protocol.Execute
}

// NewRestore returns the restore that the message of e asks for.
func NewRestore(e *protocol.Execute, now due.Wall) (Restore, error) {
	pages, o, ok := ParseRestore(e.Body)
	if !ok {
		return Restore{}, protocol.Errorf(protocol.AppInvalid, "the message does not contain the pages of a snapshot")
	}
	return RestoreTo(e, pages, o, now), nil
}

// RestoreTo returns the restore of the key of e to valid pages, which it takes over.
func RestoreTo(e *protocol.Execute, pages []protocol.Page, o RestoreOptions, now due.Wall) Restore {
	saved := protocol.NewPages(slices.DeleteFunc(pages, func(p protocol.Page) bool { return IsIndexPage(p.Name) }))
	return Restore{RestoreOptions: o, Saved: saved, Live: e.State, Now: now, e: e}
}

// Run returns the outcome of the restore.
func (r *Restore) Run() *protocol.Executed {
	e := r.e
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Reason: "restored"}
	// Pages that cannot be decoded are restored as they are. Only the calls of their key fail.
	if have, _ := SchemaVersion(r.Saved.Data(SchemaPage)); have > r.MaxSchema {
		x.AppCode, x.Text = protocol.AppInvalid, fmt.Sprintf("the snapshot contains %s in schema version %d, "+
			"but the members have version %d; upgrade them first", e.Key, have, r.MaxSchema)
		return x
	}
	result, changes := r.plan()
	x.Body = r.answer(result).encode()
	if !r.DryRun {
		x.Changes = append(r.keepMark(changes), restoreToken(e, r.Saved, changes, r.Now)...)
		due.Update(e, x)
	}
	isWritten := result == Written || result == Expired && len(changes) > 0
	if isWritten && !r.DryRun {
		// Stop the activation if anything may have run on the old state, or if there is work to
		// start. Otherwise keep it: if it ended before the slowest replica has acknowledged, it
		// would offer the copy to all, which would take a third of a restore's processor time.
		hasWork := protocol.IsActive(r.Saved) || hasMessages(e.State) || hasMessages(r.Saved)
		x.Stop = e.Seq != 1 || hasWork
	} else {
		// The state is unchanged, so an activation that was already running can go on.
		x.Stop = e.First
	}
	return x
}

func (r *Restore) answer(result Restored) RestoreAnswer {
	isReplaced := result == Written || result == Kept && r.DryRun && r.Overwrite
	wasHeldBefore := result == Same && r.IsSame()
	switch {
	case !r.Saved.HasState() && !hasMessages(r.Saved) && len(dedup.MarkOf(r.Saved)) > 0: // users do not count it as a key
		return RestoreAnswer{Restored: Skipped}
	case r.Hold && (isReplaced || wasHeldBefore):
		return RestoreAnswer{result, r.Held}
	case !r.Hold && result == Expired && r.e.Cluster < upgrade.HeldWork: // the sender may not know that result
		return RestoreAnswer{Restored: Skipped}
	}
	return RestoreAnswer{Restored: result}
}

// IsSame reports whether the key has the saved pages already.
func (r *Restore) IsSame() bool {
	_, tokenErr := LastToken(r.Live)
	return tokenErr == nil && isEqual(r.Live, r.Saved.All(), r.Overwrite) // isEqual ignores a token that needs repair
}

// plan decides what the restore does with its key, and returns the changes of its state and its outcomes.
func (r *Restore) plan() (Restored, []protocol.Change) {
	live, saved := r.Live, r.Saved
	hasState := live.HasState()
	existed := saved.HasState() || hasMessages(saved)
	switch isSame := r.IsSame(); {
	case dedup.MarkOf(live).Forbids(dedup.MarkOf(saved)):
		if !existed {
			return Same, nil
		}
		return Erased, nil
	case protocol.IsRecordType(r.e.Key.Type) && hasState:
		// The actor may keep its state, and then needs what the record has now.
		if !r.Overwrite || !dedup.MustReplaceRecord(r.e.Key, live, saved, r.Now) {
			return Same, nil
		}
	case due.IsExpired(saved, func() due.Wall { return r.Now }):
		return Expired, r.planExpired()
	case !existed && hasState:
		return Same, nil // a key that was created since stays as it is
	case !existed:
		changes := dedup.MergeOutcomes(live, saved)
		if len(changes) == 0 {
			return Same, nil
		}
		return Written, changes
	case isSame && r.Overwrite:
		// Later calls may have cancelled each other out, or have changed only other keys.
		return Same, dedup.ReplaceOutcomes(live, saved)
	case isSame:
		return Same, dedup.MergeOutcomes(live, saved)
	case (!r.Overwrite || r.DryRun) && (hasState || r.hasNewerMessages()):
		// The messages of a deleted key are the effects of calls, whose outcomes must stay with them. This is
		// also how a dry run reports what would be overwritten; see RestoreOptions.DryRun.
		return Kept, nil
	}
	return Written, r.replace()
}

// keepMark returns the changes of a restore such that the key has the later one of its two marks, whatever becomes
// of its outcomes.
func (r *Restore) keepMark(changes []protocol.Change) []protocol.Change {
	isOfMark := func(ch protocol.Change) bool { return ch.Name == protocol.ErasedPage }
	return append(slices.DeleteFunc(slices.Clone(changes), isOfMark), dedup.MarkOf(r.Live).Merge(dedup.MarkOf(r.Saved))...)
}

// planExpired returns the changes for a saved key whose TTL has passed. They never remove a live state.
func (r *Restore) planExpired() (changes []protocol.Change) {
	switch {
	case r.Hold:
		return nil
	case !r.Live.HasState() && !hasMessages(r.Live):
		// The key expires as it would have in the saved cluster: after its earlier reminders, and with an event in its feed.
		return r.replace()
	}
	for p := range r.Saved.Under(protocol.MessagePrefix, "") { // they outlive the state
		if _, exists := r.Live.Data(p.Name); !exists {
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	return append(changes, dedup.MergeOutcomes(r.Live, r.Saved)...)
}

func (r *Restore) hasNewerMessages() bool {
	for p := range r.Live.Under(protocol.MessagePrefix, "") {
		if data, _ := r.Saved.Data(p.Name); !bytes.Equal(data, p.Data) {
			return true
		}
	}
	return false
}

// replace returns the changes that give the key its saved state, messages and outcomes.
func (r *Restore) replace() []protocol.Change {
	changes := []protocol.Change{{Delete: true}}
	// Messages outlive a delete of the state, so each has to be removed.
	for p := range r.Live.Under(protocol.MessagePrefix, "") {
		changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
	}
	// This omits the wake-up time, which due.Update computes from the pages that the key ends up with.
	for p := range r.Saved.Each() {
		if protocol.IsStatePage(p.Name) || strings.HasPrefix(p.Name, protocol.MessagePrefix) {
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	// The key keeps its current terms, which the delete above would remove.
	for p := range r.Live.Under(protocol.TermPrefix, "") {
		changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
	}
	return append(changes, dedup.ReplaceOutcomes(r.Live, r.Saved)...)
}

func hasMessages(pages protocol.Pages) bool { return pages.HasPrefix(protocol.MessagePrefix) }

// IsIndexPage reports whether the named page belongs to a secondary index.
func IsIndexPage(page string) bool {
	return strings.HasPrefix(page, protocol.TermPrefix) || strings.HasPrefix(page, protocol.IndexSetPrefix)
}

// isEqual reports whether a key already has the given pages from a snapshot and no others, so that
// it needs no restore. It ignores fencing tokens, the wake-up time, outcomes, the generations of logs, and the
// pages of indexes and of the dedup table. Unless isExact is set, the key may have more messages, such as the one with
// which a change feed learns of an earlier restore.
func isEqual(state protocol.Pages, pages []protocol.Page, isExact bool) bool {
	compared := func(name string) bool {
		isContent := protocol.IsStatePage(name) || protocol.IsMessagePage(name)
		field, isGeneration := strings.CutSuffix(name, protocol.LogGenerationSuffix)
		isGeneration = isGeneration && state.HasPrefix(protocol.LogPrefix+field+"/")
		isGeneration = isGeneration || name == protocol.RestoredPage
		return isContent && !isGeneration && !IsIndexPage(name) && name != protocol.TokenPage && name != protocol.DuePage
	}
	counted := func(name string) bool { return compared(name) && (isExact || !protocol.IsMessagePage(name)) }
	now, then := 0, 0
	for p := range state.Each() {
		if counted(p.Name) {
			now++
		}
	}
	for _, p := range pages {
		if !compared(p.Name) {
			continue
		}
		if have, ok := state.Get(p.Name); !ok || !bytes.Equal(have.Data, p.Data) {
			return false
		}
		if counted(p.Name) {
			then++
		}
	}
	return now == then
}

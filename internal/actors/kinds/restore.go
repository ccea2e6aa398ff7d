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
)

// Restored tells what a restore from a snapshot has done with one key.
type Restored byte

// The possible results of restoring one key from a snapshot.
const (
	Written Restored = iota + 1 // the key has the state of the snapshot now
	Same                        // it had that state already
	Kept                        // it has a different state, and overwrite was not set
	Skipped                     // it is derived from other keys, and is rebuilt when they are restored
)

// ParseRestored decodes the answer to a restore.
func ParseRestored(b []byte) (Restored, error) {
	if len(b) != 1 || Restored(b[0]) < Written || Restored(b[0]) > Skipped {
		return 0, fmt.Errorf("cannot decode an answer of %d bytes as the result of a restore", len(b))
	}
	return Restored(b[0]), nil
}

// RestoreOptions say what a restore may do. The zero value restores only keys that have no state.
type RestoreOptions struct {
	Overwrite bool `json:"overwrite,omitempty"` // also replace a state that differs
	// DryRun changes nothing. The result is then Kept for a state that differs, also with Overwrite.
	DryRun bool `json:"dry_run,omitempty"`
}

// AppendRestore encodes the request that restores a key to the pages that it had in a snapshot.
func AppendRestore(b []byte, pages map[string][]byte, o RestoreOptions) []byte {
	b = binenc.AppendBool(binenc.AppendBool(b, o.Overwrite), o.DryRun)
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		b = binenc.Append(binenc.Append(b, name), pages[name])
	}
	return b
}

// ParseRestore decodes the result of AppendRestore. It reports false unless that has valid pages.
func ParseRestore(body []byte) (pages []protocol.Page, o RestoreOptions, ok bool) {
	r := binenc.NewReader(body)
	o.Overwrite = r.Byte() == 1
	o.DryRun = r.Byte() == 1
	for size := 0; r.More(); {
		p := protocol.Page{Name: r.Text(), Data: r.Bytes()}
		size += protocol.PageSize(p.Name, p.Data) // checked here, because tiny pages take much memory
		isInOrder := len(pages) == 0 || pages[len(pages)-1].Name < p.Name
		if p.Name == "" || protocol.IsDedupPage(p.Name) || !isInOrder || size > protocol.MaxKeyBytes {
			r.Fail()
		}
		pages = append(pages, p)
	}
	return pages, o, !r.Bad() && len(pages) > 0
}

// NewerSends is the type of messages.NewerSends, whose package is above this one.
type NewerSends func(state, saved protocol.Pages) (stamps map[string]bool)

// RunRestore restores a key to the pages from a snapshot, which the message of e carries. It
// rejects pages with a schema version above maxVersion.
//
// The outcomes of idempotency keys go with the state. A key that gets the saved state gets the saved
// outcomes in place of its own, and a key that keeps another state gets none. A key that keeps newer
// messages also keeps the outcomes of the calls that have sent them.
//
// The saved pages of indexes are dropped, because another key may have taken a unique value since. The key
// keeps its terms, but counts as unindexed until the runner has brought them up to date.
func RunRestore(e *protocol.Execute, maxVersion int, now due.Wall, newerSends NewerSends) *protocol.Executed {
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Reason: "restored"}
	pages, o, ok := ParseRestore(e.Body)
	if !ok {
		x.AppCode = protocol.AppInvalid
		x.Text = "the message does not have the pages of a snapshot"
		return x
	}
	saved := protocol.NewPages(slices.DeleteFunc(pages, func(p protocol.Page) bool { return IsIndexPage(p.Name) }))
	// Pages that cannot be decoded are restored as they are. Only the calls of their key fail.
	if have, _ := SchemaVersion(saved.Data(SchemaPage)); have > maxVersion {
		x.AppCode, x.Text = protocol.AppInvalid, fmt.Sprintf("the snapshot has %s in schema version %d, "+
			"and the members have version %d; upgrade them first", e.Key, have, maxVersion)
		return x
	}
	result, changes := planRestore(e, saved, o, now, newerSends)
	x.Body = []byte{byte(result)}
	if !o.DryRun {
		x.Changes = append(changes, restoreToken(e, saved, changes, now)...)
		due.Update(e, x)
	}
	if result == Written && !o.DryRun {
		// Stop the activation if anything may have run on the old state, or if there is work to
		// start. Otherwise keep it: if it ended before the slowest replica has acknowledged, it
		// would offer the copy to all, which would take a third of a restore's processor time.
		hasWork := protocol.IsActive(saved) || hasMessages(e.State) || saved.HasPrefix(protocol.MessagePrefix)
		x.Stop = e.Seq != 1 || hasWork
	} else {
		// The state is unchanged, so an activation that was already running can go on.
		x.Stop = e.First
	}
	return x
}

// planRestore decides what a restore does with a key, and returns the changes of its state and its outcomes.
func planRestore(e *protocol.Execute, saved protocol.Pages, o RestoreOptions, now due.Wall, newerSends NewerSends,
) (Restored, []protocol.Change) {
	hasState := e.State.HasState()
	existed := saved.HasState() || saved.HasPrefix(protocol.MessagePrefix)
	_, tokenErr := LastToken(e.State)
	isSame := tokenErr == nil && isEqual(e.State, saved.All(), o.Overwrite) // isEqual ignores a token that needs repair
	switch {
	case protocol.IsRecordType(e.Key.Type) && hasState:
		// The actor may keep its state, and then needs what the record has now.
		if !o.Overwrite || !dedup.MustReplaceRecord(e.Key, e.State, saved, now) {
			return Same, nil
		}
	case !existed && hasState:
		return Same, nil // a key that was created since stays as it is
	case !existed:
		changes := dedup.MergeOutcomes(e.State, saved)
		if len(changes) == 0 {
			return Same, nil
		}
		return Written, changes
	case isSame && o.Overwrite:
		// Later calls may have cancelled each other out, or have changed only other keys.
		return Same, dedup.ReplaceOutcomes(e.State, saved)
	case isSame:
		return Same, dedup.MergeOutcomes(e.State, saved)
	case !o.Overwrite && (hasState || hasMessages(e.State) && !saved.HasState()):
		// If neither has a state, only the messages differ, and the key's own are the newer ones.
		return Kept, nil
	case o.DryRun && o.Overwrite && (hasState || hasMessages(e.State)):
		// This is how a dry run reports what would be overwritten; see RestoreOptions.DryRun.
		return Kept, nil
	}
	if !o.Overwrite {
		// The key keeps its messages, so a repeat of a call that has sent one would send it twice.
		saved = dedup.KeepOutcomes(e.State, saved, newerSends(e.State, saved))
	}
	return Written, append(replaceState(e.State, saved, o), dedup.ReplaceOutcomes(e.State, saved)...)
}

// replaceState returns the changes that give a key its saved state and messages.
func replaceState(state, saved protocol.Pages, o RestoreOptions) []protocol.Change {
	changes := []protocol.Change{{Delete: true}}
	keepsMessages := hasMessages(state) && !o.Overwrite // the key was deleted, and they are newer than the saved ones
	if !keepsMessages {
		// Messages outlive a delete of the state, so each has to be removed.
		for p := range state.Under(protocol.MessagePrefix, "") {
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	// This omits the wake-up time, which due.Update computes from the pages that the key ends up with.
	for p := range saved.Each() {
		if protocol.IsStatePage(p.Name) || strings.HasPrefix(p.Name, protocol.MessagePrefix) && !keepsMessages {
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	// The key keeps its current terms, which the delete above would remove.
	for p := range state.Under(protocol.TermPrefix, "") {
		changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
	}
	return changes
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

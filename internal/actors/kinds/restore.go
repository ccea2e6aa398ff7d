package kinds

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/engine/protocol"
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

// RunRestore restores a key to the pages from a snapshot, which the message of e carries. It
// rejects pages with a schema version above maxVersion.
//
// The saved pages of indexes are dropped, because another key may have taken a unique value since. The key
// keeps its terms, but counts as unindexed until the runner has brought them up to date.
func RunRestore(e *protocol.Execute, maxVersion int) *protocol.Executed {
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	r := binenc.NewReader(e.Body)
	overwrite := r.Byte() == 1
	isDryRun := r.Byte() == 1
	var pages []protocol.Page
	for size := 0; r.More(); {
		p := protocol.Page{Name: r.Text(), Data: r.Bytes()}
		size += protocol.PageSize(p.Name, p.Data) // checked here, because tiny pages take much memory
		isInOrder := len(pages) == 0 || pages[len(pages)-1].Name < p.Name
		if p.Name == "" || protocol.IsDedupPage(p.Name) || !isInOrder || size > protocol.MaxKeyBytes {
			r.Fail()
		}
		pages = append(pages, p)
	}
	if r.Bad() || len(pages) == 0 {
		x.AppCode = protocol.AppInvalid
		x.Text = "the message does not have the pages of a snapshot"
		return x
	}
	outcomes := missingOutcomes(e.State, pages)
	pages = slices.DeleteFunc(pages, func(p protocol.Page) bool { return IsIndexPage(p.Name) || protocol.IsOutcomePage(p.Name) })
	saved := protocol.NewPages(pages)
	// Pages that cannot be decoded are restored as they are. Only the calls of their key fail.
	if have, _ := SchemaVersion(saved.Data(SchemaPage)); have > maxVersion {
		x.AppCode, x.Text = protocol.AppInvalid, fmt.Sprintf("the snapshot has %s in schema version %d, "+
			"and the members have version %d; upgrade them first", e.Key, have, maxVersion)
		return x
	}
	hasMessages := slices.ContainsFunc(e.State.All(), isMessagePage)
	lastToken, tokenErr := LastToken(e.State)
	done := func(what Restored) *protocol.Executed {
		x.Body = []byte{byte(what)}
		if !isDryRun {
			x.Changes = append(x.Changes, outcomes...)
			due.Update(e, x)
		}
		if what == Written && !isDryRun {
			// Stop the activation if anything may have run on the old state, or if there is work to
			// start. Otherwise keep it: if it ended before the slowest replica has acknowledged, it
			// would offer the copy to all, which would take a third of a restore's processor time.
			hasWork := protocol.IsActive(saved) || hasMessages || saved.HasPrefix(protocol.MessagePrefix)
			x.Stop = e.Seq != 1 || hasWork
		} else {
			// The state is unchanged, so an activation that was already running can go on.
			x.Stop = e.First
		}
		x.Reason = "restored"
		return x
	}
	switch {
	case !saved.HasState() && !saved.HasPrefix(protocol.MessagePrefix):
		// The key did not exist, and had only outcomes. It may have been created since.
		x := done(Same)
		if len(outcomes) > 0 {
			x.Body[0] = byte(Written)
		}
		return x
	case tokenErr == nil && isEqual(e.State, pages, overwrite): // isEqual ignores a token that needs repair
		return done(Same)
	case !overwrite && (e.State.HasState() || hasMessages && !saved.HasState()):
		// If neither has a state, only the messages differ, and the key's own are the newer ones.
		return done(Kept)
	case isDryRun && overwrite && (e.State.HasState() || hasMessages):
		// This is how a dry run reports what would be overwritten; see RestoreOptions.DryRun.
		return done(Kept)
	case isDryRun:
		return done(Written)
	}
	x.Changes = []protocol.Change{{Delete: true}}
	if hasMessages && !overwrite { // the key was deleted, and its messages are newer than the saved ones
		pages = slices.DeleteFunc(slices.Clone(pages), isMessagePage)
	} else {
		// Messages outlive a delete of the state, so each has to be removed.
		for p := range e.State.Under(protocol.MessagePrefix, "") {
			x.Changes = append(x.Changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	for _, p := range pages {
		// due.Update computes the wake-up time from the pages that the key ends up with.
		if p.Name != protocol.DuePage {
			x.Changes = append(x.Changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	// The key keeps its current terms, which the delete above would remove.
	for p := range e.State.Under(protocol.TermPrefix, "") {
		x.Changes = append(x.Changes, protocol.Change{Name: p.Name, Data: p.Data})
	}
	// Otherwise the actor would issue the same fencing tokens again.
	if savedToken, _ := LastToken(saved); lastToken > savedToken {
		x.Changes = append(x.Changes, TokenChange(lastToken))
	}
	return done(Written)
}

// missingOutcomes returns the changes that add the outcomes among the saved pages to a key, unless it has
// them or later ones. A restore removes no outcome, whatever it does with the state.
func missingOutcomes(state protocol.Pages, saved []protocol.Page) (changes []protocol.Change) {
	for _, p := range saved {
		if !protocol.IsOutcomePage(p.Name) {
			continue
		}
		if have, _ := state.Data(p.Name); due.WallIn(have) < due.WallIn(p.Data) {
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	return changes
}

func isMessagePage(p protocol.Page) bool { return strings.HasPrefix(p.Name, protocol.MessagePrefix) }

// IsIndexPage reports whether the named page belongs to a secondary index.
func IsIndexPage(page string) bool {
	return strings.HasPrefix(page, protocol.TermPrefix) || strings.HasPrefix(page, protocol.IndexSetPrefix)
}

// isEqual reports whether a key already has the given pages from a snapshot and no others, so that
// it needs no restore. It ignores tokenPage, protocol.DuePage, and outcomes, and the pages of indexes and
// of the dedup table. Unless isExact is set, the key may have more messages, such as the one with
// which a change feed learns of an earlier restore.
func isEqual(state protocol.Pages, pages []protocol.Page, isExact bool) bool {
	compared := func(name string) bool {
		isContent := protocol.IsStatePage(name) || protocol.IsMessagePage(name)
		return isContent && !IsIndexPage(name) && name != tokenPage && name != protocol.DuePage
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

// tokenPage names the page that holds the last fencing token that an actor has issued (see
// actor.Turn.NextToken). A restore never lowers it.
const tokenPage = "@token"

// LastToken returns the last fencing token that an actor has issued, or 0.
func LastToken(state protocol.Pages) (uint64, error) {
	data, isStored := state.Data(tokenPage)
	r := binenc.NewReader(data)
	token := r.Number()
	if isStored && !r.Whole() {
		return 0, Undecodable(tokenPage, "a fencing token")
	}
	return token, nil
}

// TokenChange returns the page change that stores token as the last fencing token that an actor
// has issued.
func TokenChange(token uint64) protocol.Change {
	return protocol.Change{Name: tokenPage, Data: binary.AppendUvarint(nil, token)}
}

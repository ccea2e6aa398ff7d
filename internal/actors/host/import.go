package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
)

// The member that gets a row converts it to pages, and sends them to the key's owner in the encoding of a
// restore. Unlike a restore, the owner then runs a turn. So the indexes change in the same commit, and a
// unique value is never stored twice. No handler and no hook of the actor runs.

// ImportCall returns the call that gives a key the state in pages. Only o.Overwrite applies. c has the key and,
// for a retry, its request ID.
func ImportCall(c calls.Call, pages map[string][]byte, o kinds.RestoreOptions) calls.Call {
	c.Method = protocol.ImportMethod
	c.Shown = "import"
	c.Body = kinds.AppendRestore(nil, pages, o)
	c.Idempotent = true
	return c
}

var keptAnswer = []byte{byte(kinds.Kept)}

// IsKept reports whether the answer to an ImportCall says that the key has kept its own state.
func IsKept(answer []byte) bool { return bytes.Equal(answer, keptAnswer) }

// planImport returns the pages in the body of an import, and the changes that store them. There are none if the
// key keeps its state.
func planImport(stored protocol.Pages, body []byte) (imported protocol.Pages, changes []protocol.Change, _ error) {
	pages, o, ok := kinds.ParseRestore(body)
	imported = protocol.NewPages(pages)
	switch {
	case !ok:
		return imported, nil, protocol.Errorf(protocol.AppInvalid, "the message does not contain the pages of a state")
	case o.Overwrite || !stored.HasState():
	case logs.CanResumeImport(stored, imported):
		return imported, nil, nil
	default:
		return imported, nil, protocol.Errorf(protocol.AppInvalid,
			"the key has an unfinished log from another import; overwrite the key, or delete it")
	}
	// A delete of the whole state would also remove what the rest of the turn must compare or continue.
	for p := range stored.Each() {
		isDerived := kinds.IsIndexPage(p.Name) || p.Name == protocol.TokenPage || p.Name == protocol.DuePage ||
			p.Name == protocol.ActivePage
		if _, stays := imported.Get(p.Name); protocol.IsStatePage(p.Name) && !isDerived && !stays {
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	for _, p := range pages {
		changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
	}
	return imported, changes, nil
}

// importBuiltin is the kinds.Handler of an import.
func importBuiltin(state protocol.Pages, _ string, body []byte) ([]byte, []protocol.Change, error) {
	_, changes, err := planImport(state, body)
	if err == nil && len(changes) == 0 {
		return bytes.Clone(keptAnswer), nil, nil
	}
	return nil, changes, err
}

// runImport runs an import at most once, so that a retry does not overwrite later writes.
func (i *instance) runImport(ctx *turnCtx, e *protocol.Execute) *protocol.Executed {
	table := i.dedupTable(e)
	if isCached := table == i.dedup; !isCached {
		defer table.Free()
	}
	if duplicate := findDuplicate(table, e); duplicate != nil {
		return duplicate
	}
	ctx.turn.called = true
	x, err := i.importState(ctx, e)
	if err != nil {
		x = i.failed(&ctx.turn, e, err)
	}
	return recordRequest(table, e, x)
}

func (i *instance) importState(ctx *turnCtx, e *protocol.Execute) (*protocol.Executed, error) {
	x := e.Outcome()
	imported, changes, err := planImport(e.State, e.Body)
	if err != nil || len(changes) == 0 {
		x.Body = bytes.Clone(keptAnswer)
		return x, err
	}
	x.Changes = changes
	// The key must issue neither its own fencing tokens again nor the imported ones. A log needs their page too; see
	// AppendToLog.
	if token, _ := kinds.LastToken(imported); token > 0 || imported.HasPrefix(protocol.LogPrefix) {
		own, _ := kinds.LastToken(e.State)
		x.Changes = append(x.Changes, kinds.TokenChange(max(own, token)))
	}
	if err := i.indexImported(ctx, imported, e, x); err != nil {
		return nil, err
	}
	work := kinds.NoWork
	if i.d.Run != nil {
		work = kinds.PendingWork // so the marker stays, and the next activation starts Run
	}
	kinds.UpdateActiveMarker(e, x, work)
	// Timers and Run must not act on the new state. A new activation has neither. It goes on, because ending it
	// before the slowest replica has acknowledged would offer its copy to all.
	x.Stop = e.Seq != 1 || i.d.Run != nil
	x.Reason = stopped
	i.Discard()
	return x, nil
}

// indexImported adds the changes of the indexes to x, which gives the key the state in pages.
func (i *instance) indexImported(ctx *turnCtx, pages protocol.Pages, e *protocol.Execute, x *protocol.Executed) error {
	// During a rollout, this program may have another schema version than the one that has made the pages.
	var st *state
	var changes []protocol.Change
	err := i.protected("load", func() (err error) {
		st, changes, err = i.d.loadAndMigrate(e.Key, pages)
		return err
	})
	if err != nil {
		return err
	}
	x.Changes = append(x.Changes, changes...)
	return i.updateIndexes(ctx, st, e, x)
}

// UniqueValue is a value of a unique index, in the encoding of Index.Values.
type UniqueValue struct{ Index, Value string }

// CheckImport returns an error if the pages are not valid for a key, whatever the cluster has stored. It
// returns their values in unique indexes.
func (h *Host) CheckImport(key protocol.Key, pages map[string][]byte) (unique []UniqueValue, _ error) {
	if d := h.types[key.Type]; d != nil && len(d.indexes) > 0 {
		i := &instance{h: h, d: d, key: key}
		st, _, err := i.load(&protocol.Execute{Request: protocol.Request{Key: key}, State: protocol.PagesFrom(pages),
			Cluster: h.placement().Cluster()})
		if err != nil {
			return nil, err
		}
		pages = maps.Clone(pages)
		for _, index := range d.indexes {
			values, err := i.valuesOf(index, st)
			for _, value := range values {
				err = errors.Join(err, index.checkValue(key, value))
				pages[protocol.TermPrefix+protocol.Term(index.Name, value)] = nil
				if index.IsUnique {
					unique = append(unique, UniqueValue{index.Name, value})
				}
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return unique, h.checkLimits(key, pages)
}

// checkLimits returns an error if the name or the pages of a key are too large.
func (h *Host) checkLimits(key protocol.Key, pages map[string][]byte) error {
	call := ImportCall(calls.Call{Request: protocol.Request{Key: key}}, nil, kinds.RestoreOptions{})
	if err := h.cfg.Caller.Validate(&call); err != nil {
		return err
	}
	changes := make([]protocol.Change, 0, len(pages))
	for name, data := range pages {
		changes = append(changes, protocol.Change{Name: name, Data: data})
	}
	limits := h.cfg.Caller.Limits()
	e := protocol.Execute{Request: protocol.Request{Key: key}, MaxStateBytes: limits.State, MaxNameBytes: limits.Name}
	if refusal := e.Check(changes); refusal.Code != protocol.CodeOK {
		return errors.New(refusal.Text)
	}
	return nil
}

// IsTaken reports whether a unique value would fail the import of a key, because another key has it.
func (h *Host) IsTaken(ctx context.Context, key protocol.Key, v UniqueValue, o kinds.RestoreOptions) (bool, error) {
	isTaken, err := h.isIndexed(ctx, key, v.Index, v.Value)
	if err != nil {
		return false, fmt.Errorf("index %s of type %s does not answer", v.Index, key.Type)
	}
	if !isTaken || o.Overwrite {
		return isTaken, nil
	}
	// A key that exists keeps its state. It is the first of those that begin with its name.
	page, err := h.cfg.Member.Scan(ctx, calls.ListQuery{Type: key.Type, Prefix: key.Name, Limit: 1})
	return len(page.Items) == 0 || page.Items[0].Key != key.Name, err
}

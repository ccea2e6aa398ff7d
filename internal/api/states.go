package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/rpc"
)

// State is the state of a key, with one page of the entries of each container.
type State struct {
	Stamp   string       `json:"stamp"`             // if it differs between two requests, the state may have changed
	Warning string       `json:"warning,omitempty"` // why the fields may be wrong
	Fields  []StateField `json:"fields"`
}

// StateField is a field of a state. It has a value, or it is a container.
type StateField struct {
	Name string `json:"name"`
	Decoded
	Container string       `json:"container,omitempty"` // map, list, blob or log
	Len       int64        `json:"len,omitempty"`       // of the whole container: entries, or the bytes of a blob
	Entries   []StateEntry `json:"entries,omitempty"`
	Next      string       `json:"next,omitempty"` // the value of ?after= for its next page; "" after the last
}

// StateEntry is an entry of a container. Its key is that of a map, the index in a list, or the offset
// of a block in a blob. Numbers are decimal. A block is in base64. Unwritten blocks have no entry.
type StateEntry struct {
	Name
	Decoded
}

// Decoded is a stored value as JSON, or the reason why this program cannot decode it.
type Decoded struct {
	Value json.RawMessage `json:"value,omitempty"`
	Error string          `json:"error,omitempty"`
}

func makeDecoded(value json.RawMessage, err error) Decoded {
	if err != nil {
		return Decoded{Error: err.Error()}
	}
	return Decoded{Value: value}
}

// keyInPath returns the key that the path of r names, if this member has its type, or no member has it any more.
func (h *actorHandlers) keyInPath(r *http.Request) (protocol.Key, error) {
	k := protocol.Key{Type: r.PathValue("type"), Name: r.PathValue("key")}
	if !h.types.has(k.Type) && !h.types.isAbandoned(k.Type) {
		return k, h.types.missing(k.Type, "", h.types.unknownType(k.Type))
	}
	return k, nil
}

func (h *actorHandlers) getState(w http.ResponseWriter, r *http.Request) error {
	metered := newMeter(h.long.budget, w)
	defer metered.reset()
	sender := meteredSender{calls.External(h.node), metered}
	return respond(h.long.budget, metered, r, http.StatusOK, func(ctx context.Context) (State, error) {
		return h.readState(ctx, sender, r)
	})
}

// readState sends the first request of a watch. That is a linearizable read which runs no handler.
func (h *actorHandlers) readState(ctx context.Context, s calls.Sender, r *http.Request) (State, error) {
	key, err := h.keyInPath(r)
	if err != nil {
		return State{}, err
	}
	q := protocol.Request{Key: key, Method: protocol.WatchMethod}
	answer, err := s.Do(ctx, calls.Call{Request: q, Shown: "get", ReadOnly: true})
	if err != nil {
		return State{}, err
	}
	state, err := kinds.ParseWatchedState(answer.Body)
	if err != nil {
		return State{}, err
	}
	if len(state.Pages) == 0 {
		return State{}, &rpc.Error{Class: rpc.ErrNotFound, Type: key.Type, Key: key.Name, Method: "get",
			Version: answer.Version, Text: "the key has no state"}
	}
	out := State{Stamp: answer.Stamp.String()}
	if t := h.types.custom[key.Type]; t != nil && t.IsOld(state.Pages) {
		if _, err := t.Read(state.Pages); err != nil {
			out.Warning = fmt.Sprintf("the state cannot be converted, so fields may be missing or wrongly zero: %v", err)
		}
	}
	out.Fields, err = h.types.stateFields(r, key.Type, state.Pages)
	return out, err
}

// stateFields returns the part of a state that ?field=, ?after= and ?limit= select.
func (c *catalog) stateFields(r *http.Request, typ string, pages map[string][]byte) ([]StateField, error) {
	only := r.URL.Query().Get("field")
	after, err := cursorParam(r)
	switch {
	case err != nil:
		return nil, err
	case after != "" && only == "":
		return nil, problem("bad-request", `"after" requires the "field" parameter`)
	case c.custom[typ] == nil && only != "":
		return nil, problem("bad-request", `type %s has no fields; leave out "field"`, typ)
	case c.custom[typ] == nil: // kv and counter have one value, and no fields
		return []StateField{{Name: typ, Decoded: makeDecoded(c.itemValue(typ, pages, host.WithEntries))}}, nil
	}
	fields, err := c.custom[typ].ShowFields(c.custom[typ].AsOwnVersion(c.placement(), pages))
	if err != nil {
		return nil, problem("unavailable", "%v", err)
	}
	names := mapSlice(fields, func(f host.ShownField) string { return f.Name })
	if only != "" && !slices.Contains(names, only) {
		return nil, problem("bad-request", "type %s has no field %.64q; its fields are %q", typ, only, names)
	}
	out := []StateField{}
	for _, f := range fields {
		if only != "" && f.Name != only {
			continue
		}
		if after != "" && !f.HasPage(after) {
			return nil, problem("bad-request",
				`invalid "after" cursor for field %s; pass the "next" value of the previous page`, f.Name)
		}
		out = append(out, makeStateField(&f, after, limitParam(r)))
	}
	return out, nil
}

func makeStateField(f *host.ShownField, after string, limit int) StateField {
	if f.Container == "" {
		return StateField{Name: f.Name, Decoded: makeDecoded(f.Value())}
	}
	n, err := f.Len()
	out := StateField{Name: f.Name, Container: f.Container, Len: n, Decoded: makeDecoded(nil, err)}
	last := ""
	for e, err := range f.Entries(after) {
		if len(out.Entries) == limit {
			out.Next = encodeCursor(last)
			break
		}
		out.Entries = append(out.Entries, StateEntry{MakeName(e.Key), makeDecoded(e.Value, err)})
		last = e.Page
	}
	return out
}

func (h *actorHandlers) deleteState(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.removeKey(ctx, r, protocol.DeleteMethod, "delete")
}

// removeKey deletes or erases a key for an operator, as verb says, and logs who has asked for that.
func (h *actorHandlers) removeKey(ctx context.Context, r *http.Request, method, verb string) (err error) {
	c := calls.Call{Request: protocol.Request{Method: method}, Shown: verb, Idempotent: true}
	c.Key, err = h.keyInPath(r)
	if err == nil {
		err = readCallOptions(r, &c)
	}
	if err != nil {
		return err
	}
	// The request is logged first, so that no crash and no lost answer leaves a delete without a trace.
	self, caller := member.Of(h.node), h.auth.describeCaller(r)
	self.Logger.Warn("operator asks to "+verb+" a key", "key", c.Key.Hashed(), "peer", caller)
	switch _, err = calls.Of(h.node).Do(ctx, c); {
	case err == nil:
		self.Reporter.Happened("an operator has " + verb + "d the key " + c.Key.Hashed())
	case errors.Is(err, rpc.ErrUnknownOutcome):
		self.Reporter.Happened("an operator may have " + verb + "d the key " + c.Key.Hashed() + "; the outcome is unknown")
	default:
		self.Logger.Warn(verb+" has failed", "key", c.Key.Hashed(), "error", problemOf(err).Code)
	}
	return err
}

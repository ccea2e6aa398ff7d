package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
)

// Row is one line of an export: the state of a key, or an entry of one of its logs.
type Row struct {
	Key    string `json:"key,omitempty"`
	RawKey []byte `json:"key_base64,omitempty"` // takes the place of Key; see Name
	host.Portable

	// These follow the state of their key, in the order of their offsets.
	Log   string    `json:"log,omitempty"`
	Entry *RowEntry `json:"entry,omitempty"`
}

// ImportRow is a Row in an ImportRequest.
type ImportRow struct {
	Row
	Value []byte `json:"value_base64,omitempty"` // for the type kv, it may take the place of State
}

// RowEntry is the entry of a log in a Row.
type RowEntry struct {
	Name
	host.PortableEntry
}

func newRow(key string) Row {
	name := MakeName(key)
	return Row{Key: name.Key, RawKey: name.Raw}
}

// Name returns the name of the row's key.
func (r *Row) Name() Name { return Name{r.Key, r.RawKey} }

// portableType returns the type in the path of r, or nil for a built-in one, if its keys can be exported and
// imported. Both bypass the application's methods, and the rows have hidden fields. So only an operator may do that.
func (h *actorHandlers) portableType(r *http.Request) (*host.Type, error) {
	typ := r.PathValue("type")
	if methods[typ] != nil {
		return nil, nil
	}
	if err := h.auth.authorize(r, route{right: Operate}); err != nil {
		return nil, err
	}
	t := h.types.custom[typ]
	if t == nil {
		return nil, h.types.missing(typ, "", h.types.unknownType(typ))
	}
	if err := t.CheckPortable(); err != nil {
		return nil, hints{"rejected": "cluster help snapshot"}.apply(problem("rejected", "%v", err))
	}
	return t, nil
}

// builtinStates has the type of Row.State for kv and counter.
var builtinStates = map[string]reflect.Type{kinds.KV: reflect.TypeFor[Content](), kinds.Counter: reflect.TypeFor[Sum]()}

// columns describes the fields of Row.State.
func (h *actorHandlers) columns(_ context.Context, r *http.Request, _ NoBody) ([]schema.Column, error) {
	t, err := h.portableType(r)
	if err != nil {
		return nil, err
	}
	if t == nil {
		return schema.ColumnsOf(builtinStates[r.PathValue("type")]), nil
	}
	return t.Columns(), nil
}

// exportBuiltin is host.Type.Export for kv and counter.
func (c *catalog) exportBuiltin(typ string, pages map[string][]byte) (p host.Portable, err error) {
	p.State, err = c.itemValue(typ, pages, host.WithEntries)
	err = cmp.Or(err, p.SetExpiry(pages))
	p.Renews = false // these types do not tell the two kinds of expiry apart
	return p, err
}

// builtinPages is the inverse of exportBuiltin.
func builtinPages(typ string, row *ImportRow) (map[string][]byte, error) {
	hasOtherSchema := row.Schema != nil && *row.Schema != 0
	if hasOtherSchema || row.Token != 0 || row.First != nil || row.Logs != nil || row.Raw != nil {
		return nil, fmt.Errorf("a row of type %s has only key, expires, state and the schema 0", typ)
	}
	method, body, err := builtinWrite(typ, row)
	if err != nil {
		return nil, err
	}
	_, changes, err := kinds.Builtin()[typ](protocol.Pages{}, method, body)
	pages := kinds.PagesAfter(protocol.Pages{}.Each(), changes)
	row.AddExpiry(pages)
	return pages, err
}

// builtinWrite returns the call that gives a new key of kv or counter the state in a row.
func builtinWrite(typ string, row *ImportRow) (method string, body []byte, err error) {
	if typ == kinds.KV && row.State == nil {
		return kinds.Put, row.Value, nil
	}
	if row.Value != nil {
		return "", nil, errValueOutsideKV
	}
	if err := schema.CheckPresent(row.State, builtinStates[typ]); err != nil {
		return "", nil, fmt.Errorf("state: %w", err)
	}
	if typ == kinds.Counter {
		var s Sum
		err = codec.ReadJSON(row.State, &s)
		return kinds.Add, kinds.AppendInt(nil, s.Sum), err
	}
	var c Content
	if err := codec.ReadJSON(row.State, &c); err != nil {
		return "", nil, err
	}
	body, err = c.Bytes()
	return kinds.Put, body, err
}

var errValueOutsideKV = errors.New("value_base64 is only for a row of the type kv that has no state")

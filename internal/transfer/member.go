package transfer

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/member"
	"chainmail/rpc"
)

// Cluster is where an import or an export gets its batches and pages served. Its methods repeat a
// request while that is safe.
type Cluster interface {
	// Columns describes the fields of Row.State.
	Columns(ctx context.Context, typ string) ([]schema.Column, error)
	// ExportPage returns the rows that follow q.After.
	ExportPage(ctx context.Context, typ string, q Query) (RowPage, error)
	// ImportBatch checks or stores rows, each of which is the JSON of an ImportRow. It writes no key twice.
	ImportBatch(ctx context.Context, typ string, rows []json.RawMessage, o ImportOptions) (Imported, error)
}

// Member is the Cluster of a member in this process.
type Member struct{ Self *member.Self }

// pageTimeout lets an export outlast the restart of a replica.
const pageTimeout = 30 * time.Second

// Columns implements Cluster.
func (m Member) Columns(_ context.Context, typ string) ([]schema.Column, error) {
	t, err := TypeOn(m.Self, typ)
	if err != nil {
		return nil, err
	}
	return t.Columns(), nil
}

// ExportPage implements Cluster.
func (m Member) ExportPage(ctx context.Context, typ string, q Query) (page RowPage, _ error) {
	t, err := TypeOn(m.Self, typ)
	if err != nil {
		return page, err
	}
	ctx, done := context.WithTimeout(ctx, pageTimeout)
	defer done()
	err = waitOutRefusals(ctx, func() (err error) {
		page, err = t.Export(ctx, q)
		return err
	})
	return page, err
}

// ImportBatch implements Cluster.
func (m Member) ImportBatch(ctx context.Context, typ string, objects []json.RawMessage, o ImportOptions) (Imported, error) {
	t, err := TypeOn(m.Self, typ)
	if err != nil {
		return Imported{}, err
	}
	rows := make([]ImportRow, len(objects))
	for i, object := range objects {
		if err := json.Unmarshal(object, &rows[i]); err != nil {
			return Imported{}, err
		}
	}
	x, err := t.NewImporter(ctx, o, calls.Call{})
	if err != nil {
		return Imported{}, err
	}
	return x.Import(ctx, rows)
}

// Type is an actor type on a member, whose keys can be exported and imported.
type Type struct {
	self   *member.Self
	name   string
	custom *host.Type // nil for kv and counter
}

// TypeOn returns the named type of a member.
func TypeOn(self *member.Self, name string) (Type, error) {
	t := Type{self: self, name: name}
	if builtinStates[name] != nil {
		return t, nil
	}
	all := self.Host.Types()
	i := slices.IndexFunc(all, func(d *host.Type) bool { return d.Name == name })
	if i < 0 {
		return t, errorf(rpc.ErrRejected, "type %q is unknown on member %s", name, self.ID)
	}
	t.custom = all[i]
	if err := t.custom.CheckPortable(); err != nil {
		return t, errorf(ErrNotPortable, "%v", err)
	}
	return t, nil
}

// Columns describes the fields of Row.State.
func (t Type) Columns() []schema.Column {
	if t.custom == nil {
		return schema.ColumnsOf(builtinStates[t.name])
	}
	return t.custom.Columns()
}

package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Log is the definition of a log in the state of an actor type. It is safe for concurrent use.
type Log struct {
	Name string // in JSON; "" if its tag hides it

	d     *Type
	field field
}

// LogRef lets the public actor.LogReader carry its definition without showing it in its API.
type LogRef struct{ l *Log }

// LogDefiner is a public handle of a log. A type implements it by embedding a LogRef.
type LogDefiner interface{ log() *Log }

func (r LogRef) log() *Log { return r.l }

// LogOf returns the definition behind the public handle of a log.
func LogOf(l LogDefiner) *Log { return l.log() }

// FindLog returns the log that selector points to, when it is called with a pointer to a state. Any other
// result is an error in the definition of d.
func (d *Type) FindLog(selector func(state any) any) LogRef {
	s, _ := d.load(protocol.Pages{}) // there is nothing to decode
	var selected **Pages
	_ = try(func() error { // it may follow or return a nil pointer
		selected = selector(s.ptr.Interface()).(anyContainer).slot()
		return nil
	})
	for i, f := range d.plan {
		if f.isLog && selected == s.container(i).slot() {
			return LogRef{&Log{f.jsonName, d, f}}
		}
	}
	d.Fail("the function of LogOf must return the address of a log that is a stored field of the state")
	return LogRef{&Log{d: d}}
}

func hasLog(fields []field) bool {
	return slices.ContainsFunc(fields, func(f field) bool { return f.isLog })
}

// readerPages returns the pages from which a reader loads a state. It has only the bounds of a log, but
// Migrate may trim or redact that.
func (d *Type) readerPages(pages map[string][]byte) protocol.Pages {
	if hasLog(d.plan) && d.IsOld(pages) {
		pages = maps.Clone(pages)
		for _, f := range d.plan {
			if f.isLog {
				pages[logs.PagePrefix(f.name)] = logs.HeadWithoutEntries()
			}
		}
	}
	return protocol.PagesFrom(pages)
}

// Logs returns the logs of the type that no tag hides.
func (d *Type) Logs() (all []*Log) {
	for _, f := range d.plan {
		if f.isLog && f.jsonName != "" {
			all = append(all, &Log{f.jsonName, d, f})
		}
	}
	return all
}

// Log returns the element of Logs with the given name, or nil.
func (d *Type) Log(name string) *Log {
	for _, l := range d.Logs() {
		if l.Name == name {
			return l
		}
	}
	return nil
}

// Type returns the actor type that has the log.
func (l *Log) Type() *Type { return l.d }

// Elem returns the type of the log's values.
func (l *Log) Elem() reflect.Type { return l.field.elem }

// Read yields the entries of a key's log after or before a cursor; see logs.Reader.AtCursor.
func (l *Log) Read(ctx context.Context, s calls.Sender, key, cursor string, d logs.Direction) iter.Seq2[logs.Entry, error] {
	if l.d.err != nil {
		return func(yield func(logs.Entry, error) bool) { yield(logs.Entry{}, l.d.err) }
	}
	return l.reader(s, key).AtCursor(ctx, cursor, d)
}

// BeforeLast returns the cursor after which the last count entries of a key's log follow.
func (l *Log) BeforeLast(ctx context.Context, s calls.Sender, key string, count uint64) (string, error) {
	if l.d.err != nil {
		return "", l.d.err
	}
	return l.reader(s, key).BeforeLast(ctx, count)
}

func (l *Log) reader(s calls.Sender, key string) *logs.Reader {
	return &logs.Reader{Key: protocol.Key{Type: l.d.Name, Name: key}, Field: l.field.name, Sender: s}
}

// Decode decodes the value of an entry that is not redacted into the zero value that v points to.
func (l *Log) Decode(e logs.Entry, v any) error {
	if err := l.field.page.Decode(e.Value, v); err != nil {
		return &rpc.Error{Class: rpc.ErrFailed, Type: l.d.Name, Key: "*", Method: "watch",
			Text: fmt.Sprintf("cannot decode offset %d of log %s as %s: %v", e.Offset, l.field.name, l.field.elem, err)}
	}
	return nil
}

// JSON returns the value of an entry as JSON. That of a redacted one is null. If the value has no JSON form, as with a
// NaN, only the error shows it, because readers expect the log's type.
func (l *Log) JSON(e logs.Entry) (json.RawMessage, error) {
	if e.Redacted {
		return json.RawMessage("null"), nil
	}
	v := reflect.New(l.field.elem)
	if err := l.Decode(e, v.Interface()); err != nil {
		return nil, err
	}
	text, err := codec.MarshalJSON(v.Interface())
	if err != nil {
		return nil, &rpc.Error{Class: rpc.ErrFailed, Type: l.d.Name, Key: "*", Method: "watch",
			Text: fmt.Sprintf("offset %d of log %s has no JSON form: %.1024s", e.Offset, l.field.name, codec.Show(v))}
	}
	return text, nil
}

// newSegmentType returns the type whose keys are the segments of the logs of another. Package logs runs all its methods.
func newSegmentType(of *Type) *Type {
	return &Type{Name: of.Name + protocol.SegmentSuffix, State: reflect.TypeFor[struct{}](), Codec: codec.CBOR,
		Replicas: of.Replicas, Idle: DefaultIdle, IsLarge: true, isDerived: true}
}

// runsAsSegment reports whether logs.RunSegment runs e.
func (d *Type) runsAsSegment(e *protocol.Execute) bool {
	if d.Topic == nil {
		isOfOperator := e.Method == protocol.RestoreMethod || e.Method == protocol.DeleteMethod
		return protocol.IsSegmentType(d.Name) && (isOfOperator || logs.IsMethod(e.Method))
	}
	switch e.Method {
	case protocol.RestoreMethod:
		o, _ := kinds.ParseRestoreOptions(e.Body)
		return o.Hold && e.Cluster >= upgrade.ListedSegments && logs.IsTopicSegment(e.Key.Name)
	case protocol.DeleteMethod:
		return e.Cluster >= upgrade.ListedSegments && logs.IsTopicSegment(e.Key.Name)
	}
	return logs.IsForTopicSegment(&e.Request)
}

// History returns a number that changes whenever the partition of a topic may have gone back, and the lowest offset
// that it may issue after that. The number is 0 if that has never happened, or the cluster version does not tell.
func (t *Turn) History() (history, floor uint64) {
	if t.e.Cluster < upgrade.Histories {
		return 0, 0
	}
	p, restored := t.i.h.placement(), logs.RestoredFloor(t.e.State)
	// Only the time is above the offsets that were lost, or that another cluster has issued.
	return p.LostAt() + uint64(p.Delivery.Adopted) + restored, max(restored, uint64(t.Now().UnixMicro()))
}

// runLog runs a method of package logs, for a key with a log or for a segment.
func (i *instance) runLog(ctx *turnCtx, e *protocol.Execute) (x *protocol.Executed) {
	err := i.h.intercept(ctx, &e.Request, func() (err error) {
		if i.d.runsAsSegment(e) {
			i.Discard() // a topic's segment has a state, which other methods may have loaded
			x, err = logs.RunSegment(e, ctx.turn.received, ctx)
		} else {
			x, err = logs.RunKey(e)
		}
		return err
	})
	if err != nil {
		return refused(e, err)
	}
	if e.Method == protocol.ImportLogMethod && len(x.Changes) > 0 && len(i.d.indexes) > 0 {
		// An index may depend on the bounds of the log. If it followed in another commit, a member's trial could
		// find the two at odds, and the whole index would be rebuilt.
		if err := i.indexImported(ctx, protocol.PagesFrom(kinds.PagesAfter(e.State.Each(), x.Changes)), e, x); err != nil {
			return i.failed(&ctx.turn, e, err)
		}
	}
	return x
}

// AskKey implements logs.Asker.
func (c *turnCtx) AskKey(q protocol.Request) ([]byte, error) {
	// A handler of that key may be waiting to read this segment.
	ctx, done := context.WithTimeout(c, minHoldsTimeout+rand.N(minHoldsTimeout))
	defer done()
	answer, err := c.turn.i.askInternal(ctx, calls.Call{Request: q, ReadOnly: true})
	if err != nil {
		return nil, protocol.Errorf(protocol.AppRetry, "%s waits for %s, whose log it belongs to", c.turn.i.key, q.Key.Hashed())
	}
	return answer, nil
}

// ownLog returns the running turn, and the index in the plan of its log c.
func ownLog(ctx context.Context, c anyContainer) (*Turn, int, error) {
	if t := Current(ctx); t != nil && t.isRunning() {
		s := t.i.st
		for i, f := range s.d.plan {
			if f.isLog && s.container(i).slot() == c.slot() {
				s.replaceLog(i)
				return t, i, nil
			}
		}
	}
	return nil, 0, errors.New("the entries of a log are only for a handler of its actor, which passes its context and uses " +
		"the field of its state, not a copy; elsewhere, read them with actor.LogOf")
}

// replaceLog handles an assignment to the log in field i, if there was one. The zero value removes the stored one.
func (s *state) replaceLog(i int) {
	if !s.isReplaced(i) {
		return
	}
	c, own := s.container(i), s.containers[i]
	if other := *c.slot(); other == nil || other.read == nil {
		for name := range own.dirty {
			own.SetPage(name, nil)
		}
		for _, name := range slices.Concat(s.names(own.prefix), s.names(logs.PagePrefix(own.Field()))) {
			own.SetPage(name, nil)
		}
	} else if other.prefix != own.prefix || other.LogBounds() != own.LogBounds() { // Migrate may assign the same log
		Fail("log %s cannot be assigned to the field %s, because its segments cannot be copied; "+
			"to rename a field, tag it `page:\"OLDNAME\"`", other.Field(), own.Field())
	}
	*c.slot() = nil
	attach(c, own)
}

// LogBounds returns the bounds of a Log. Like Decode, it panics if that fails.
func (p *Pages) LogBounds() logs.Bounds {
	b, err := logs.BoundsOf(p, p.Field())
	if err != nil {
		Fail("%v", err)
	}
	return b
}

// ChangeLog calls f with a Log, and stores its changes. f changes nothing if it returns an error. Like Decode,
// ChangeLog panics if a page cannot be decoded.
func (p *Pages) ChangeLog(f func(*logs.Field) error) error {
	l := logs.Open(p, p.Field())
	err := f(l)
	if err := l.Save(); err != nil {
		Fail("%v", err)
	}
	return err
}

// AppendToLog implements actor.Log.Append. value points to the value.
func AppendToLog[T any](ctx context.Context, c *Container[LogKey, T], key string, value *T) (offset uint64, _ error) {
	t, i, err := ownLog(ctx, c)
	if err != nil {
		return 0, err
	}
	p, e, now := t.i.st.containers[i], t.e, int64(t.i.h.Now())
	if e.Cluster < upgrade.Logs {
		return 0, logs.Refuse(rpc.ErrUnavailable, logs.NeedsUpgrade)
	}
	data := p.Encode(value)
	err = p.ChangeLog(func(l *logs.Field) error {
		if err := l.CheckBacklog(e); err != nil {
			return err
		}
		offset = l.Next
		if err := l.AppendEntry(e, key, data, now); err != nil {
			return err
		}
		if e.Cluster >= upgrade.Histories {
			l.NoteLoss(e, t.i.h.placement().LostAt(), offset, now)
		}
		if l.Generation != 0 {
			return nil
		}
		l.BeginGeneration(e, now)
		// The core deletes an expired key by itself, unless it has the page of a fencing token. That would leave the
		// segments behind. The type's settings cannot prevent it, because the owner's program may lack the log.
		return t.mutate("Append", t.onSuccess(func() []protocol.Change { return []protocol.Change{kinds.TokenChange(t.lastToken())} }))
	})
	return offset, err
}

// ReadOwnLog implements actor.Log.Read and Backward. It returns the log's definition too.
func ReadOwnLog[T any](ctx context.Context, c *Container[LogKey, T], offset uint64, d logs.Direction) (*Log, iter.Seq2[logs.Entry, error], error) {
	t, i, err := ownLog(ctx, c)
	if err != nil {
		return nil, nil, err
	}
	p := t.i.st.containers[i]
	b := p.LogBounds()
	r := logs.Reader{Key: t.i.key, Field: p.Field(), Sender: calls.Of(t.Node()), Own: p}
	return &Log{d: t.i.d, field: t.i.d.plan[i]}, r.Entries(ctx, logs.Request{Offset: min(max(offset, b.First), b.Next)}, d), nil
}

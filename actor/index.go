package actor

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strings"

	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// SecondaryIndex finds the keys of a type by values of type V in their states. Index creates it.
// It is safe for concurrent use.
//
// A query asks all members. It yields every key that matches throughout the iteration, and no key that did not
// match at some time during it. Only a key that chainmail.Admin.Indexes reports as failed may be missing.
// An error ends the iteration, unless it is about one Entry. It is
// rpc.ErrUnavailable while the index is built or rebuilt, and if a majority of the replicas of some keys does
// not answer.
type SecondaryIndex[S any, V MapKey] struct {
	d *host.Type
	x *host.Index
}

// Index defines a secondary index of t. The name has 1 to 64 bytes, without blanks, / and @. A type has at most
// 12 indexes.
//
// values returns the values under which a state is found. It is called after each write, and the index changes
// in the same commit. It must depend only on the persisted fields, and must not change them. The empty string is
// not indexed. A write fails with rpc.ErrRejected if there are more than 1,000 values, or one has more than
// 400 bytes.
//
// Once all running members have a new index, they add the existing keys to it. A key that cannot be added is
// left out and reported by chainmail.Admin.Indexes. From then on, a member whose program lacks the index owns no
// keys of t, until the rollout of that program is final.
//
// Each member tries values on stored states. If its program finds other values than the index has,
// also through Options.Migrate, it owns no keys of t until its rollout is final. The index is then rebuilt, and
// is unavailable meanwhile. To avoid that, define an index with a new name, and keep this one until that is ready.
func Index[S any, V MapKey](t *Type[S], name string, values func(state *S) []V) *SecondaryIndex[S, V] {
	return defineIndex(t, &host.Index{Name: name}, values)
}

// UniqueIndex is a secondary index in which no two keys have the same value. Unique creates it.
type UniqueIndex[S any, V MapKey] struct {
	*SecondaryIndex[S, V]
}

// Unique defines a secondary index with a uniqueness constraint: no two keys have the same value.
// The arguments are as for Index. A write that would give its key the value of another one fails
// with rpc.ErrDuplicate, and is undone. A value is free as soon as its key has committed another
// one, or is deleted. Two keys that swap their values at the same time may both fail.
//
// A new unique index delays no write while it is built. It protects the values of the keys that it has so far,
// which are all but the failed ones once it is ready. Until then, no program may drop another unique index.
// During a rebuild, a write that brings a new value fails with rpc.ErrUnavailable.
//
// Stored states may share a value from before the index was ready, from Options.Migrate, or from a restore.
// Their keys keep working, and Find yields them all. Get fails, no other key gets the value, and
// chainmail.Admin.Indexes reports it, until only one key has it.
//
// Each new value costs about eight more commits, and the write waits for one of them. They go to a type with the name
// of t and the suffix ".unique", which members register together with t.
func Unique[S any, V MapKey](t *Type[S], name string, values func(state *S) []V) *UniqueIndex[S, V] {
	return &UniqueIndex[S, V]{defineIndex(t, &host.Index{Name: name, IsUnique: true}, values)}
}

// Get returns the key that has a value, with its state. It costs as much as Find, and needs the same
// permission. It fails with rpc.ErrNotFound if no key has the value, with rpc.ErrUnavailable if several
// have it, and otherwise as Find does. Of the options, only KeysOnly has an effect.
func (x *UniqueIndex[S, V]) Get(ctx context.Context, a Asker, value V, opts ...FindOption) (Entry[S], error) {
	h, err := x.d.Get(ctx, a, x.x, nameOf(value))
	if err != nil {
		return Entry[S]{}, err
	}
	state, err := readHit(a, x.d, h, opts)
	return newEntry[S](h.Item, state), err
}

// readHit returns the state of a hit, or nil if opts has KeysOnly.
func readHit(a Asker, d *host.Type, h host.Hit, opts []FindOption) (any, error) {
	if slices.Contains(opts, KeysOnly()) {
		return nil, nil
	}
	return readItem(a, d, h.Item)
}

func defineIndex[S any, V MapKey](t *Type[S], x *host.Index, values func(*S) []V) *SecondaryIndex[S, V] {
	x.Values = func(state any) (names []string) {
		for _, v := range values(state.(*S)) {
			names = append(names, nameOf(v))
		}
		return names
	}
	x.Show = func(name string) (any, error) { return indexedValue[V](x, name) }
	x.Parse = func(text string) (string, error) {
		var v V
		if reflect.TypeFor[V]().Kind() == reflect.String {
			return text, nil
		}
		if _, err := fmt.Sscanf(text+"\n", "%d\n", &v); err != nil || strings.Contains(text, "\n") {
			return "", fmt.Errorf("%q is not a value of index %s, which has the type %T", text, x.Name, v)
		}
		return nameOf(v), nil
	}
	t.d.DefineIndex(x, values != nil)
	return &SecondaryIndex[S, V]{t.d, x}
}

// indexedValue decodes a value under which the index x has a key.
func indexedValue[V MapKey](x *host.Index, name string) (V, error) {
	v, err := keyOf[V](name)
	if err != nil {
		err = fmt.Errorf("%w: value in index %s: %w; if its type has changed, give the index a new name", rpc.ErrFailed, x.Name, err)
	}
	return v, err
}

// Hit is a key that a query of an index has found. Its JSON has the names of the HTTP API.
type Hit[S any, V MapKey] struct {
	Entry[S]
	Value  V      `json:"indexed"` // under which it was found
	Cursor string `json:"cursor"`  // for StartAfter; it is safe in a URL, and reveals the key and the value
}

// FindOption is an option for a query of a secondary index. StartAfter, Backward and KeysOnly
// return one.
type FindOption struct {
	cursor     string
	isBackward bool
	isKeysOnly bool
}

// KeysOnly makes an index query leave Entry.State nil. Such a query works with every schema version, so
// use it where a lookup must outlast a rollout that changes the fields of the state.
func KeysOnly() FindOption { return FindOption{isKeysOnly: true} }

// Backward reverses the order of an index query, so that it begins with the highest value and key.
// The arguments of Range stay the same. With StartAfter, it continues below the cursor.
func Backward() FindOption { return FindOption{isBackward: true} }

// StartAfter makes an index query continue after the result with this Hit.Cursor, for pagination.
// The cursor "" starts at the beginning. A query with two cursors fails with rpc.ErrRejected.
func StartAfter(cursor string) FindOption { return FindOption{cursor: cursor} }

// Page collects the first n results of an index query, for pagination. next is the cursor to pass
// to StartAfter for the following ones, or "" if there are none. n must be at least 1. If only the
// states of some keys cannot be read, Page returns the whole page, and the first such error.
func Page[S any, V MapKey](hits iter.Seq2[Hit[S, V], error], n int) (page []Hit[S, V], next string, stateErr error) {
	for hit, err := range hits {
		if err != nil && hit.Key == "" {
			return nil, "", err
		}
		if len(page) >= max(n, 1) {
			return page, page[len(page)-1].Cursor, stateErr
		}
		page = append(page, hit)
		stateErr = cmp.Or(stateErr, err)
	}
	return page, "", stateErr
}

// Find yields the keys that are indexed under the given value, with their states, sorted by key.
func (x *SecondaryIndex[S, V]) Find(ctx context.Context, a Asker, value V, opts ...FindOption) iter.Seq2[Hit[S, V], error] {
	return x.Range(ctx, a, value, value, opts...)
}

// Range yields the keys with an indexed value in [from, to]. They are sorted by value, and then by
// key. A key comes once for each such value. If its value changes meanwhile, it may come twice, or
// be missed.
func (x *SecondaryIndex[S, V]) Range(ctx context.Context, a Asker, from, to V, opts ...FindOption) iter.Seq2[Hit[S, V], error] {
	q := host.FindQuery{Index: x.x, From: nameOf(from), To: nameOf(to)}
	return func(yield func(Hit[S, V], error) bool) {
		err := find(ctx, a, x.d, q, opts, func(h host.Hit, state any, err error) bool {
			value, valueErr := indexedValue[V](x.x, h.Value)
			return yield(Hit[S, V]{Entry: newEntry[S](h.Item, state), Value: value, Cursor: h.Cursor}, cmp.Or(err, valueErr))
		})
		if err != nil {
			yield(Hit[S, V]{}, err)
		}
	}
}

// find runs a query of an index. yield gets each hit with the results of readHit. find returns the error that
// ends the query early.
func find(ctx context.Context, a Asker, d *host.Type, q host.FindQuery, opts []FindOption,
	yield func(host.Hit, any, error) bool) error {
	for _, o := range opts {
		if o.cursor != "" && q.Cursor != "" {
			return fmt.Errorf("%w: StartAfter is given twice; give it once", rpc.ErrRejected)
		}
		q.Cursor = cmp.Or(o.cursor, q.Cursor)
		q.IsBackward = q.IsBackward || o.isBackward
	}
	for h, err := range d.Find(ctx, a, q) {
		if err != nil {
			return err
		}
		if state, err := readHit(a, d, h, opts); !yield(h, state, err) {
			break
		}
	}
	return nil
}

// Count returns the number of keys that are indexed under the given value. It takes about as long
// as Find.
func (x *SecondaryIndex[S, V]) Count(ctx context.Context, a Asker, value V) (int, error) {
	return x.d.Count(ctx, a, host.FindQuery{Index: x.x, From: nameOf(value), To: nameOf(value)})
}

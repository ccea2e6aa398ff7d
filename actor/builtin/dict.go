package builtin

import (
	"context"
	"errors"

	"chainmail/actor"
)

// MapState is the state of a map from strings to strings.
type MapState struct {
	Entries actor.Map[string, string]
}

// Entry is a key and its value.
type Entry struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Range is the request of List. It selects up to Max entries whose keys sort after After.
type Range struct {
	After string `json:"after"`
	Max   int    `json:"max"`
}

// Errors of maps.
var (
	ErrNoEntry = errors.New("the map has no such key")
	ErrKey     = errors.New("a key has 1 to 512 bytes")
)

const (
	maxMapKey  = 512
	maxEntries = 1000
)

// Maps is the actor type "map", which stores many small entries in one actor. A write replicates
// only the changed entry. The other variables in this block are its methods.
var (
	Maps = actor.NewType("map", actor.Options[MapState]{Errors: map[uint16]error{1: ErrNoEntry, 2: ErrKey}})

	// Set stores an entry.
	Set = actor.Handle(Maps, "set", func(_ context.Context, m *MapState, e Entry) (actor.None, error) {
		if e.Key == "" || len(e.Key) > maxMapKey {
			return actor.None{}, ErrKey
		}
		m.Entries.Set(e.Key, e.Value)
		return actor.None{}, nil
	})
	// Get returns the value of a key, or ErrNoEntry.
	Get = actor.Query(Maps, "get", func(_ context.Context, m *MapState, key string) (string, error) {
		v, ok := m.Entries.Get(key)
		if !ok {
			return "", ErrNoEntry
		}
		return v, nil
	})
	// Remove deletes a key and reports whether it was there.
	Remove = actor.Handle(Maps, "remove", func(_ context.Context, m *MapState, key string) (bool, error) {
		return m.Entries.Delete(key), nil
	})
	// List returns up to 1,000 entries, sorted by key.
	List = actor.Query(Maps, "list", func(_ context.Context, m *MapState, r Range) ([]Entry, error) {
		if r.Max <= 0 || r.Max > maxEntries {
			r.Max = maxEntries
		}
		out := []Entry{}
		for k, v := range m.Entries.From(r.After) {
			if len(out) == r.Max {
				break
			}
			if k > r.After || r.After == "" {
				out = append(out, Entry{k, v})
			}
		}
		return out, nil
	})
	// Size returns the number of entries.
	Size = actor.Query(Maps, "size", func(_ context.Context, m *MapState, _ actor.None) (int, error) {
		return m.Entries.Len(), nil
	})
)

// Package dict is the actor type "map", which stores many small entries under one key. An application adds
// Type to chainmail.Config.Types; the cluster command has it.
//
//	_, err := dict.Set.Ask(ctx, node, "settings", dict.Entry{Key: "theme", Value: "dark"})
package dict

import (
	"context"
	"errors"

	"chainmail/actor"
)

// State is the state of a map from strings to strings.
type State struct {
	Entries actor.Map[string, string]
}

// Entry is a key and its value.
type Entry struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Range selects one page of a map's entries for the method List: up to Max entries whose keys sort
// after the key After.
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

// Type is the actor type "map", which stores many small entries in one actor. A write replicates
// only the changed entry. The other variables in this block are its methods.
var (
	Type = actor.NewType("map", actor.Options[State]{Errors: map[uint16]error{1: ErrNoEntry, 2: ErrKey}})

	// Set stores an entry.
	Set = actor.Handle(Type, "set", func(_ context.Context, m *State, e Entry) (actor.None, error) {
		if e.Key == "" || len(e.Key) > maxMapKey {
			return actor.None{}, ErrKey
		}
		m.Entries.Set(e.Key, e.Value)
		return actor.None{}, nil
	})
	// Get returns the value of a key, or ErrNoEntry.
	Get = actor.Query(Type, "get", func(_ context.Context, m *State, key string) (string, error) {
		v, ok := m.Entries.Get(key)
		if !ok {
			return "", ErrNoEntry
		}
		return v, nil
	})
	// Remove deletes a key and reports whether it was there.
	Remove = actor.Handle(Type, "remove", func(_ context.Context, m *State, key string) (bool, error) {
		return m.Entries.Delete(key), nil
	})
	// List returns up to 1,000 entries, sorted by key.
	List = actor.Query(Type, "list", func(_ context.Context, m *State, r Range) ([]Entry, error) {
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
	Size = actor.Query(Type, "size", func(_ context.Context, m *State, _ actor.None) (int, error) {
		return m.Entries.Len(), nil
	})
)

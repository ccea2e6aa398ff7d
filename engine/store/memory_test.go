package store

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"chainmail/engine/core"
)

// Memory is a disk in memory, for tests. It keeps what was written to it after the stores opened on
// it are closed. It is the plainest implementation of the contract.
type Memory struct {
	mu        sync.Mutex
	made      bool
	opened    *memoryStore
	owner     Owner
	cluster   string
	start     Start // without Saved
	placement []byte
	records   map[core.Key]core.StoredCopy
}

// Open opens the store on the disk, or creates it.
func (m *Memory) Open(o Owner) (Store, Start, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.opened != nil:
		return nil, Start{}, ErrInUse
	case !m.made:
		m.made, m.owner, m.records, m.start.Incarnation = true, o, map[core.Key]core.StoredCopy{}, NewIncarnation()
	case m.owner != o:
		return nil, Start{}, fmt.Errorf("the store belongs to %s, not to %s: %w", m.owner, o, ErrIdentity)
	}
	m.start.Boot++
	start := m.start
	start.ClusterID = m.cluster
	start.Saved = &core.Saved{Copies: slices.SortedFunc(maps.Values(m.records), func(a, b core.StoredCopy) int {
		return compareKeys(a.Key, b.Key)
	})}
	if m.placement != nil {
		start.Saved.Placement = new(core.Placement)
		if err := json.Unmarshal(m.placement, start.Saved.Placement); err != nil {
			return nil, Start{}, err
		}
	}
	start.Starts = NextStarts(start.Starts, NewStart(), o.Member, start.Incarnation, start.Saved.Placement)
	m.start.Starts = start.Starts
	m.opened = &memoryStore{m}
	return m.opened, start, nil
}

func compareKeys(a, b core.Key) int {
	if c := strings.Compare(a.Type, b.Type); c != 0 {
		return c
	}
	return strings.Compare(a.Name, b.Name)
}

type memoryStore struct{ m *Memory }

func (s *memoryStore) Apply(_ context.Context, puts []core.Put, placement *core.Placement) error {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	if s.m.opened != s {
		return ErrClosed
	}
	next := maps.Clone(s.m.records)
	for i := range puts {
		p := &puts[i]
		if err := Admissible(next[p.Key].Meta, p); err != nil {
			return err
		}
		if p.Drop {
			delete(next, p.Key)
			continue
		}
		next[p.Key] = core.StoredCopy{Key: p.Key, Meta: p.Meta, Pages: merge(next[p.Key].Pages, p)}
	}
	if placement != nil {
		v, err := json.Marshal(placement)
		if err != nil {
			return err
		}
		s.m.placement = v
	}
	s.m.records = next
	return nil
}

// merge returns the pages of a copy after a put, sorted by name.
func merge(old []core.Page, p *core.Put) []core.Page {
	byName := map[string]core.Page{}
	if !p.Full {
		for _, pg := range old {
			byName[pg.Name] = pg
		}
	}
	for _, name := range p.Removed {
		delete(byName, name)
	}
	for _, pg := range p.Pages {
		byName[pg.Name] = pg
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b core.Page) int { return strings.Compare(a.Name, b.Name) })
}

func (s *memoryStore) Bind(_ context.Context, cluster string) error {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	if s.m.opened != s {
		return ErrClosed
	}
	if s.m.cluster != "" && s.m.cluster != cluster {
		return fmt.Errorf("its copies belong to the cluster with id %s, not %s: %w", s.m.cluster, cluster, ErrIdentity)
	}
	s.m.cluster = cluster
	return nil
}

// Archive deletes everything: there is no place to keep the copies.
func (s *memoryStore) Archive(context.Context) error {
	err := s.Close()
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	s.m.made, s.m.cluster, s.m.start, s.m.placement = false, "", Start{}, nil
	return err
}

func (s *memoryStore) Close() error {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	if s.m.opened == s {
		s.m.opened = nil
	}
	return nil
}

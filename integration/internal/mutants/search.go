package main

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// maxTrialCost keeps slow seeds and tests out of the search. Several fast ones find more.
	maxTrialCost = 1500 * time.Millisecond
	// hangLimit is the processor time after which a mutant counts as killed, because it hangs.
	hangLimit = 10 * time.Second
	// firstSeeds is the number of seeds that a mutant gets before the tests of its package.
	firstSeeds = 4
)

// search looks for a trial that kills each mutant.
type search struct {
	build   *build
	workers int

	mu      sync.Mutex
	killers map[*mutant]trial
	tried   map[attempt]bool
	save    func() error // called with mu held, so that a run that is interrupted loses nothing
}

type attempt struct {
	mutant *mutant
	trial  trial
}

func (s *search) killer(m *mutant) trial {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.killers[m]
}

func (s *search) setKiller(m *mutant, t trial) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.killers[m] = t
	return s.save()
}

// kills reports whether a trial fails with a mutant, and passes without.
func (s *search) kills(t trial, m *mutant) (bool, error) {
	s.mu.Lock()
	s.tried[attempt{m, t}] = true
	s.mu.Unlock()
	if p, err := s.build.profile(t); err != nil || p.Hits[m.id] == 0 {
		return false, err
	}
	o, err := s.build.run(t, fmt.Sprint("MUTANT=", m.id))
	return o.failed, err
}

// verify runs the remembered trial of each mutant, and forgets it if it no longer kills.
func (s *search) verify(mutants []*mutant) error {
	return forEach("remembered kills", s.workers, mutants, func(m *mutant) error {
		if ok, err := s.kills(s.killer(m), m); ok || err != nil {
			return err
		}
		return s.setKiller(m, "")
	})
}

// try runs up to n of the trials with each mutant, until one kills it.
func (s *search) try(title string, mutants []*mutant, trials []trial, n int) error {
	if len(mutants) == 0 || n <= 0 {
		return nil
	}
	profiles := make(map[trial]profile)
	var mu sync.Mutex
	err := forEach(title+", without mutants", s.workers, trials, func(t trial) error {
		p, err := s.build.profile(t)
		mu.Lock()
		defer mu.Unlock()
		profiles[t] = p
		return err
	})
	if err != nil {
		return err
	}
	return forEach(title, s.workers, mutants, func(m *mutant) error {
		ranked := s.rank(m, trials, profiles)
		for _, t := range ranked[:min(n, len(ranked))] {
			if ok, err := s.kills(t, m); err != nil {
				return err
			} else if ok {
				return s.setKiller(m, t)
			}
		}
		return nil
	})
}

// rank returns the untried trials that may kill a mutant, the most promising first. Those are fast,
// often reach the mutant, and have killed others in its function.
func (s *search) rank(m *mutant, trials []trial, profiles map[trial]profile) []trial {
	s.mu.Lock()
	defer s.mu.Unlock()
	kills := map[trial]int{}
	for other, t := range s.killers {
		if other.function == m.function {
			kills[t]++
		}
	}
	score := func(t trial) float64 {
		p := profiles[t]
		const overhead = 100 * time.Millisecond // or the shortest runs, with few faults, would always win
		return float64(p.Hits[m.id]*p.Hits[m.id]*(1+min(kills[t], 2))) / (p.Cost + overhead).Seconds()
	}
	ranked := slices.DeleteFunc(slices.Clone(trials), func(t trial) bool {
		return score(t) == 0 || profiles[t].Cost > maxTrialCost || s.tried[attempt{m, t}]
	})
	slices.SortStableFunc(ranked, func(a, b trial) int { return cmp.Compare(score(b), score(a)) })
	return ranked
}

// attempts returns how many seeds and how many tests a mutant has been run with.
func (s *search) attempts(m *mutant) (seeds, tests int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for a := range s.tried {
		switch {
		case a.mutant != m:
		case a.trial.isSeed():
			seeds++
		default:
			tests++
		}
	}
	return seeds, tests
}

// progressInterval is the time between two lines of progress.
const progressInterval = 15 * time.Second

// forEach calls f for the items, several at a time, and prints its progress. It stops at an error.
func forEach[T any](title string, workers int, items []T, f func(T) error) error {
	var mu sync.Mutex
	var first error
	var printed time.Time
	next := 0
	take := func(err error) (item T, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		first = cmp.Or(first, err)
		if first != nil || next == len(items) {
			return item, false
		}
		next++
		if time.Since(printed) > progressInterval {
			printed = time.Now()
			fmt.Printf("%s: %d of %d\n", title, next, len(items))
		}
		return items[next-1], true
	}
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for item, ok := take(nil); ok; {
				item, ok = take(f(item))
			}
		})
	}
	wg.Wait()
	return first
}

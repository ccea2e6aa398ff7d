package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/internal/syncx"
)

const (
	// rebuildShare is the inverse of the share of the rolling updates that change the values of the indexes.
	rebuildShare = 3
	// witnessKeys is the number of idle keys in such an update.
	witnessKeys = 24
)

// withOtherValues returns a release whose indexes have other values than those of r, through their function
// or through Migrate.
func (r release) withOtherValues(rnd *rand.Rand) release {
	if rnd.IntN(2) == 0 {
		r.offset += uniqueNumbers + witnessKeys
	} else {
		r.schema++
		r.shiftedAt = r.schema
	}
	return r
}

// witness returns the name and the number of an idle key.
func witness(i int) (key string, number int) { return fmt.Sprint("witness", i), uniqueNumbers + 1 + i }

// runRebuild rolls out a release with other values in its indexes. Meanwhile, queries and sign-ups may be
// unavailable, but never wrong.
func (u *rollingUpdate) runRebuild(ring []int) bool {
	if !u.addWitnesses(ring, witnessKeys) {
		return false
	}
	defer u.startChallenges().stop()
	return u.deploy(ring) && u.awaitWitnesses(u.f.snapshot(ring[0]).program.release)
}

// addWitnesses writes n idle keys, and notes that the ring has the former release.
func (u *rollingUpdate) addWitnesses(ring []int, n int) bool {
	f := u.f
	for i := range n {
		key, number := witness(i)
		if !f.until("claim a number", func(ctx context.Context) error { return u.programs[u.from].set(ctx, f.client, key, number) }) {
			return false
		}
	}
	for _, i := range ring {
		u.releases.Store(f.snapshot(i).node, u.from)
	}
	return true
}

// startChallenges repeats challengeWitness until the result is stopped.
func (u *rollingUpdate) startChallenges() *tasks {
	load, rnd := newTasks(), rand.New(rand.NewPCG(u.f.rnd.Uint64(), 0))
	load.start(func(ctx context.Context) {
		for syncx.Sleep(ctx, time.Duration(50+rnd.IntN(300))*time.Millisecond) {
			u.challengeWitness(ctx, rnd)
		}
	})
	return load
}

// awaitWitnesses waits until the release that all members have finds each idle key.
func (u *rollingUpdate) awaitWitnesses(last release) bool {
	f := u.f
	return u.awaitIndexes() && f.until("query the rebuilt index", func(ctx context.Context) error {
		for i := range witnessKeys {
			if err := u.checkWitness(ctx, f.client, last, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// challengeWitness looks an idle key up with the program of some member, and asks for its number.
func (u *rollingUpdate) challengeWitness(ctx context.Context, rnd *rand.Rand) {
	ctx, done := context.WithTimeout(ctx, time.Second)
	defer done()
	n, i := u.f.node(rnd.Int()), rnd.IntN(witnessKeys)
	r, isKnown := u.releases.Load(n)
	if !isKnown {
		return
	}
	_ = u.checkWitness(ctx, n, r.(release), i) // it may be unavailable
	holder, number := witness(i)
	key := fmt.Sprint("user", rnd.Uint64())
	if u.programs[r.(release)].set(ctx, n, key, number) == nil && !u.f.lostSince(phase{}) {
		u.f.found.add("unique", "%s was given the number %d, which %s has", key, number, holder)
	}
}

// checkWitness checks that a query finds exactly the idle key with a number. It returns the query's error.
func (u *rollingUpdate) checkWitness(ctx context.Context, a actor.Asker, r release, i int) error {
	holder, number := witness(i)
	keys, err := u.programs[r].find[mainIndexName](ctx, a, number, actor.KeysOnly())
	if err == nil && !slices.Equal(keys, []string{holder}) && !u.f.lostSince(phase{}) {
		u.f.found.add("index", "%s has the number %d, and %+v finds %v", holder, number, r, keys)
	}
	return err
}

package feeds

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"sync"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/fields"
)

const (
	// readTogether is how many keys a watcher reads at the same time.
	readTogether = 32
	// backlogBytes bounds the changes that a watcher keeps while it reads the present states.
	backlogBytes = 64 << 20
)

var errEnough = errors.New("the caller wants no more events")

// watcher sends the messages for a kinds.Follower.
type watcher struct {
	ask      Ask
	of       core.Watched // with the watcher's own prefix
	follower *kinds.Follower
	yield    func(kinds.Change, error) bool
}

// Watch returns the changes of all keys with a prefix after a position of their feed. With a zero
// position, it begins with their present states. ask must repeat a message while its key is
// unavailable.
func Watch(ctx context.Context, ask Ask, typ, prefix string, from core.Stamp) iter.Seq2[kinds.Change, error] {
	return func(yield func(kinds.Change, error) bool) {
		w := &watcher{ask: ask, of: core.Watched{Type: typ, Prefix: prefix}, yield: yield}
		err := w.begin(ctx, from)
		for err == nil {
			var answer []byte
			if answer, err = ask(ctx, w.of.Feed(), core.WatchMethod, w.follower.Next()); err == nil {
				err = w.follow(ctx, answer)
			}
		}
		if err != errEnough {
			yield(kinds.Change{}, err)
		}
	}
}

func (w *watcher) begin(ctx context.Context, from core.Stamp) error {
	answer, err := w.ask(ctx, doorOf(w.of.Type, w.of.Prefix), openMethod, nil)
	if err != nil {
		return err
	}
	r := fields.NewReader(answer)
	if w.of.ID = r.Number(); !from.IsZero() {
		w.follower = kinds.Resume(w.of.Prefix, from)
		return nil
	}
	if w.follower, err = kinds.NewFollower(w.of.Prefix, r.Rest()); err != nil {
		return err
	}
	reading, read := context.WithCancel(ctx)
	defer read()
	backlog, first := make(chan [][]byte, 1), w.follower.Next()
	go func() { backlog <- w.keepUp(reading, first) }()
	err = w.showPresent(ctx)
	read()
	for _, answer := range <-backlog {
		if err == nil {
			err = w.follow(ctx, answer)
		}
	}
	return err
}

// keepUp returns the answers of the feed until ctx ends. Reading many keys takes longer than a busy
// feed keeps its changes.
func (w *watcher) keepUp(ctx context.Context, message []byte) (answers [][]byte) {
	for size := 0; size < backlogBytes; {
		answer, err := w.ask(ctx, w.of.Feed(), core.WatchMethod, message)
		if err != nil {
			break // Watch asks again
		}
		if len(answer) > 0 {
			answers, size = append(answers, answer), size+len(answer)
			message = kinds.NextAfter(w.of.Prefix, answer)
		}
	}
	return answers
}

func (w *watcher) showPresent(ctx context.Context) error {
	for last := ""; ; {
		answer, err := w.ask(ctx, doorOf(w.of.Type, w.of.Prefix), keysMethod, fields.Append(fields.AppendNumber(nil, w.of.ID), last))
		if err != nil {
			return err
		}
		if len(answer) == 0 {
			return w.show(ctx, w.follower.AllRead())
		}
		var keys []string
		for r := fields.NewReader(answer); r.More(); {
			last = r.Text()
			keys = append(keys, last)
		}
		for some := range slices.Chunk(keys, readTogether) {
			if err := w.showKeys(ctx, some); err != nil {
				return err
			}
		}
	}
}

func (w *watcher) showKeys(ctx context.Context, keys []string) error {
	states, errs := make([]kinds.State, len(keys)), make([]error, len(keys))
	var wg sync.WaitGroup
	for i, key := range keys {
		wg.Go(func() { states[i], errs[i] = w.read(ctx, key) })
	}
	wg.Wait()
	err := cmp.Or(errs...)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = w.show(ctx, w.follower.Read(keys[i], states[i]))
	}
	return err
}

// read returns the state of a key as the feed knows it.
func (w *watcher) read(ctx context.Context, key string) (kinds.State, error) {
	for {
		answer, err := w.ask(ctx, core.Key{Type: w.of.Type, Name: key}, core.NewsMethod, kinds.AppendRead(nil, w.of.ID))
		if err != nil {
			return kinds.State{}, err
		}
		if len(answer) > 0 { // otherwise the key has waited for the feed in vain
			return kinds.ParseState(answer)
		}
	}
}

func (w *watcher) follow(ctx context.Context, answer []byte) error {
	changes, err := w.follower.Follow(answer)
	if err != nil {
		return err
	}
	return w.show(ctx, changes)
}

func (w *watcher) show(ctx context.Context, changes []kinds.Change) (err error) {
	for _, c := range changes {
		if c.Lost {
			if c.State, err = w.readSince(ctx, c.Key, c.Stamp); err != nil {
				return err
			}
		}
		if !w.yield(c, nil) {
			return errEnough
		}
	}
	return nil
}

// readSince returns a state that was too large for the feed, or a later one.
func (w *watcher) readSince(ctx context.Context, key string, since core.Stamp) (map[string][]byte, error) {
	for {
		s, err := w.read(ctx, key)
		if err != nil || !s.Stamp.Less(since) {
			return s.Pages, err
		}
		pause(ctx) // the key has not heard yet that the feed has this change
	}
}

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
	"chainmail/internal/binenc"
)

const (
	// maxConcurrentReads is how many keys a watcher reads at the same time.
	maxConcurrentReads = 32
	// backlogBytes bounds the changes that a watcher keeps while it reads the present states.
	backlogBytes = 64 << 20
)

var errStopped = errors.New("the caller wants no more events")

// watcher sends the messages for a kinds.Follower.
type watcher struct {
	ask      Ask
	of       core.Watched // with the watcher's own prefix
	follower *kinds.Follower
	yield    func(kinds.Change, error) bool

	due   map[string]core.Stamp // present states whose last changes the feed did not have
	early map[string]core.Stamp // states that were shown in place of one that the feed lacks
}

// Watch returns the changes of all keys with a prefix after a position of their feed. With a zero
// position, it begins with their present states. ask must repeat a message while its key is
// unavailable.
func Watch(ctx context.Context, ask Ask, typ, prefix string, from core.Stamp) iter.Seq2[kinds.Change, error] {
	return func(yield func(kinds.Change, error) bool) {
		w := &watcher{ask: ask, of: core.Watched{Type: typ, Prefix: prefix}, yield: yield,
			due: map[string]core.Stamp{}, early: map[string]core.Stamp{}}
		err := w.begin(ctx, from)
		for err == nil {
			var answer []byte
			if answer, err = ask(ctx, w.of.Feed(), core.WatchMethod, w.follower.Next()); err == nil {
				err = w.follow(ctx, answer)
			}
		}
		if err != errStopped {
			yield(kinds.Change{}, err)
		}
	}
}

// open returns the id of the feed, and the position of its end.
func (w *watcher) open(ctx context.Context) (feed uint64, end core.Stamp, err error) {
	answer, err := w.ask(ctx, registryOf(w.of, openMethod), openMethod, nil)
	if err != nil {
		return 0, end, err
	}
	r := binenc.NewReader(answer)
	feed = r.Number()
	end, err = kinds.ParsePosition(r.Rest())
	return feed, end, err
}

func (w *watcher) begin(ctx context.Context, from core.Stamp) error {
	feed, end, err := w.open(ctx)
	if w.of.ID = feed; err != nil || !from.IsZero() {
		w.follower = kinds.Resume(w.of.Prefix, from)
		return err
	}
	w.follower = kinds.NewFollower(w.of.Prefix, end)
	reading, read := context.WithCancel(ctx)
	defer read()
	backlog, first := make(chan [][]byte, 1), w.follower.Next()
	go func() { backlog <- w.bufferFeed(reading, first) }()
	err = w.emitInitial(ctx)
	read()
	for _, answer := range <-backlog {
		if err == nil {
			err = w.follow(ctx, answer)
		}
	}
	return err
}

// bufferFeed returns the answers of the feed until ctx ends. Reading many keys takes longer than a busy
// feed keeps its changes.
func (w *watcher) bufferFeed(ctx context.Context, message []byte) (answers [][]byte) {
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

func (w *watcher) emitInitial(ctx context.Context) error {
	for last := ""; ; {
		answer, err := w.ask(ctx, registryOf(w.of, keysMethod), keysMethod, binenc.Append(binenc.AppendNumber(nil, w.of.ID), last))
		if err != nil {
			return err
		}
		if len(answer) == 0 {
			return w.settle(ctx)
		}
		var keys []string
		for r := binenc.NewReader(answer); r.More(); {
			last = r.Text()
			keys = append(keys, last)
		}
		for some := range slices.Chunk(keys, maxConcurrentReads) {
			if err := w.emitKeys(ctx, some); err != nil {
				return err
			}
		}
	}
}

func (w *watcher) emitKeys(ctx context.Context, keys []string) error {
	states, errs := make([]kinds.State, len(keys)), make([]error, len(keys))
	var wg sync.WaitGroup
	for i, key := range keys {
		wg.Go(func() { states[i], errs[i] = w.read(ctx, key) })
	}
	wg.Wait()
	err := cmp.Or(errs...)
	for i := 0; i < len(keys) && err == nil; i++ {
		if states[i].Due {
			w.due[keys[i]] = states[i].Stamp
		}
		err = w.emit(ctx, w.follower.Read(keys[i], states[i]))
	}
	return err
}

func (w *watcher) read(ctx context.Context, key string) (kinds.State, error) {
	answer, err := w.askKey(ctx, key, kinds.AppendRead(nil, w.of.ID))
	if err != nil {
		return kinds.State{}, err
	}
	return kinds.ParseState(answer)
}

// askKey repeats a long poll until the key sends a non-empty answer.
func (w *watcher) askKey(ctx context.Context, key string, message []byte) (answer []byte, err error) {
	for len(answer) == 0 && err == nil {
		answer, err = w.ask(ctx, core.Key{Type: w.of.Type, Name: key}, core.OutboxMethod, message)
	}
	return answer, err
}

// settle finds a position of the feed that is after all changes in the present states.
func (w *watcher) settle(ctx context.Context) error {
	for key, stamp := range w.due {
		if _, err := w.askKey(ctx, key, kinds.AppendAwait(nil, w.of.ID, stamp)); err != nil {
			return err
		}
	}
	w.due = nil
	_, end, err := w.open(ctx)
	if err != nil {
		return err
	}
	return w.emit(ctx, w.follower.AllRead(end))
}

func (w *watcher) follow(ctx context.Context, answer []byte) error {
	changes, err := w.follower.Follow(answer)
	if err != nil {
		return err
	}
	return w.emit(ctx, changes)
}

// emit yields events. If the feed lacks a state, emit reads the current one from the key. It does the
// same for later changes up to that state, because the key would otherwise seem to go back in time.
func (w *watcher) emit(ctx context.Context, changes []kinds.Change) error {
	for _, c := range changes {
		if c.Lost || c.Stamp.Less(w.early[c.Key]) {
			s, err := w.read(ctx, c.Key)
			if err != nil {
				return err
			}
			c.State, w.early[c.Key] = s.Pages, s.Stamp
		} else {
			delete(w.early, c.Key)
		}
		if !w.yield(c, nil) {
			return errStopped
		}
	}
	return nil
}

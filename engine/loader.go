package engine

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// loaders is the number of concurrent reads for cache misses. A disk needs several to reach its rate.
const loaders = 16

// loader reads from the store the keys that are missing in a core's cache. It uses its own
// goroutines, so that cores do not wait for the disk. Its queue needs no limit, because the cores
// limit their unanswered core.Load effects.
type loader struct {
	mu       sync.Mutex
	notEmpty sync.Cond
	keys     []protocol.Key

	// expectedBytes stands for the size of a copy until it has been read. It is the size of the largest recent one.
	expectedBytes atomic.Int64
}

func (l *loader) start(e *Engine) {
	l.notEmpty.L = &l.mu
	if !e.cfg.Core.Durable {
		// The cores read a store in memory directly, and emit no core.Load.
		return
	}
	context.AfterFunc(e.ctx, func() {
		// Without the lock, next could miss the signal between checking ctx and waiting.
		l.mu.Lock()
		defer l.mu.Unlock()
		l.notEmpty.Broadcast()
	})
	for range loaders {
		e.wg.Go(func() {
			for k, ok := l.next(e.ctx); ok; k, ok = l.next(e.ctx) {
				l.load(e, k)
			}
		})
	}
}

// load reads a copy and passes it to its core. It first waits until there is memory for it, because a core
// that waits for the disk takes no copies, and a thousand requests for large keys may have asked for theirs.
func (l *loader) load(e *Engine, k protocol.Key) {
	account, expected := &e.cfg.Core.Budget.Loads, int(l.expectedBytes.Load())
	for !account.Reserve(expected, 0) {
		if !syncx.Sleep(e.ctx, time.Millisecond) {
			return
		}
	}
	defer account.Release(expected) // the inbox charges the real size
	stored, err := e.cfg.Store.Get(k)
	l.expectedBytes.Store(max(int64(protocol.PageData(stored.Pages)), l.expectedBytes.Load()*63/64))
	e.give(&core.Loaded{Copy: stored, Err: err})
}

func (l *loader) add(k protocol.Key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys = append(l.keys, k)
	l.notEmpty.Signal()
}

// next waits for a key to load. It returns false when ctx is done.
func (l *loader) next(ctx context.Context) (k protocol.Key, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for ctx.Err() == nil && len(l.keys) == 0 {
		l.notEmpty.Wait()
	}
	if ctx.Err() != nil {
		return k, false
	}
	k = l.keys[0]
	l.keys = l.keys[1:]
	return k, true
}

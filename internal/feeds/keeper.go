package feeds

import (
	"context"
	"sync"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

const (
	// retryPause is the pause before a message that has failed is repeated.
	retryPause = 100 * time.Millisecond
	// maxDueKeys is how many keys a feed is told of in one message.
	maxDueKeys = 256
)

// Ask sends a message to a key and returns the answer.
type Ask func(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error)

// Cluster is what a Keeper needs from the Raft log and from the other members.
type Cluster interface {
	// Open returns a feed that has all keys with a prefix, and perhaps more.
	Open(ctx context.Context, typ, prefix string) (core.Watched, error)
	// End removes a feed from the placement, through Raft.
	End(ctx context.Context, feed uint64) error
	// Ended reports whether a feed was removed from the placement.
	Ended(feed uint64) bool
	// Keys returns the next keys after a name. Only members that know the feed may be asked for them.
	Keys(ctx context.Context, w core.Watched, after string) ([]string, error)
	// Ask sends a message to a key and returns its answer. It gives up after some seconds.
	Ask(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error)
}

// Keeper does the work of one member for all feeds. It may be used from any goroutine.
//
//	goroutine       started by             ended by                       waited for by
//	tellFeed        Tell                   the feed's last answer, Close  Close
//	collector.run   a feed's first message Ended, Close                   Close
//	collector.take  collector.run          the key's answer               collector.run
type Keeper struct {
	cluster Cluster
	ctx     context.Context
	stop    context.CancelFunc
	wg      sync.WaitGroup

	mu         sync.Mutex
	due        map[uint64]map[string]struct{} // by feed: the keys that it has to be told of
	collectors map[uint64]*collector          // by the activation of their feed
}

// NewKeeper returns a Keeper.
func NewKeeper(c Cluster) *Keeper {
	k := &Keeper{cluster: c, due: map[uint64]map[string]struct{}{}, collectors: map[uint64]*collector{}}
	k.ctx, k.stop = context.WithCancel(context.Background())
	return k
}

// Close ends all work. The next owners of the keys and feeds continue it.
func (k *Keeper) Close() {
	k.mu.Lock() // no goroutine is started afterwards
	k.stop()
	k.mu.Unlock()
	k.wg.Wait()
}

// Run runs a message to a feed or a registry.
func (k *Keeper) Run(e *core.Execute) (*core.Executed, error) {
	if ForRegistry(&e.Request) {
		answer, err := k.serveRegistry(e)
		return &core.Executed{Activation: e.Activation, Seq: e.Seq, Body: answer}, err
	}
	if len(e.Feeds) > 0 {
		k.collect(e)
	}
	return kinds.RunFeed(e), nil
}

// collect makes sure that the activation of a feed has a collector.
func (k *Keeper) collect(e *core.Execute) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch c := k.collectors[e.Activation]; {
	case k.ctx.Err() != nil:
	case c == nil:
		c = newCollector(k, e.Feeds[0])
		k.collectors[e.Activation] = c
		k.wg.Go(c.run)
	case e.Method == core.WatchMethod || e.Method == kinds.FeedTail:
		c.watched.Store(true)
	}
}

// Ended stops the collector of a feed's activation.
func (k *Keeper) Ended(activation uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if c := k.collectors[activation]; c != nil {
		c.stop()
		delete(k.collectors, activation)
	}
}

// Tell notifies feeds that a key may have pending changes in its outbox. It does not wait.
func (k *Keeper) Tell(key string, feeds []core.Watched) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ctx.Err() != nil {
		return
	}
	for _, w := range feeds {
		if k.due[w.ID] == nil {
			k.due[w.ID] = map[string]struct{}{}
			k.wg.Go(func() { k.tellFeed(w) })
		}
		k.due[w.ID][key] = struct{}{}
	}
}

func (k *Keeper) tellFeed(w core.Watched) {
	for body := k.nextDue(w.ID); body != nil; {
		if _, err := k.cluster.Ask(k.ctx, w.Feed(), kinds.FeedDue, body); err == nil || k.cluster.Ended(w.ID) {
			body = k.nextDue(w.ID)
		} else if pause(k.ctx) != nil {
			return
		}
	}
}

// nextDue returns the next message for a feed. After nil, Tell starts another goroutine.
func (k *Keeper) nextDue(feed uint64) (body []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := 0
	for key := range k.due[feed] {
		body = kinds.AppendDue(body, key)
		delete(k.due[feed], key)
		if n++; n == maxDueKeys {
			break
		}
	}
	if n == 0 {
		delete(k.due, feed)
	}
	return body
}

func pause(ctx context.Context) error {
	select {
	case <-time.After(retryPause):
	case <-ctx.Done():
	}
	return ctx.Err()
}

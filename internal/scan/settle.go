package scan

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
)

// fetch returns the committed stamp and pages of a listed key whose pages the members' answers did
// not have. If the replicas agreed on a stamp, it reads that copy from the given member. If stamp
// is "" or the copy has changed since, it asks the owner. With isBackup, it includes the pages
// that store durable messages.
func (r *Scanner) fetch(ctx context.Context, c *listAttempt, k protocol.Key,
	isBackup bool, stamp, member string,
) (string, map[string][]byte, error) {
	if stamp != "" {
		if now, pages, err := r.fetchCopy(ctx, member, k, isBackup); err == nil && now == stamp {
			return stamp, pages, nil
		}
	}
	return r.settle(ctx, c, k, isBackup)
}

// settle returns the committed stamp and pages of a key whose replicas disagree, usually because
// it is being written. The pages are nil if the key has no state.
//
// It asks the owner for the committed stamp, and fetches a copy with that stamp or a newer one. A
// newer one may not be committed yet, so the owner is then asked again. Within an epoch, a commit
// implies all earlier ones.
func (r *Scanner) settle(ctx context.Context, c *listAttempt, k protocol.Key, isBackup bool) (string, map[string][]byte, error) {
	committed, err := committedStamp(ctx, r.Engine, k)
	for try := 0; err == nil && !committed.IsZero(); try++ {
		var text string
		var pages map[string][]byte
		if text, pages, err = r.fetchCopy(ctx, c.source(k, committed.Epoch.Member, try), k, isBackup); err != nil {
			break
		}
		var have protocol.Stamp
		// Without a copy, the stamp stays zero, and the member counts as behind.
		if text != "" {
			if have, err = kinds.ParseStamp(text); err != nil {
				break
			}
		}
		if !have.Less(committed) {
			before := committed
			committed, err = committedStamp(ctx, r.Engine, k)
			if err == nil && (have == before || have.Epoch == committed.Epoch && !committed.Less(have)) {
				// The owner has reported this stamp, or a later commit of the same epoch.
				return text, pages, nil
			}
			// The copy may have a write that is never committed.
			continue
		}
		select { // the copy is behind: the owner is waiting for its disk, or the key has moved
		case <-time.After(time.Millisecond):
			committed, err = committedStamp(ctx, r.Engine, k)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		return "", nil, retryLater("the replicas of %s have different states, "+
			"and its owner does not report which one is valid: %v", k, err)
	}
	return "", nil, nil
}

// mayHaveExpired reports whether the TTL of the key with these pages has ended on the clock of
// some member.
func (c *listAttempt) mayHaveExpired(pages map[string][]byte) bool {
	at := due.WallIn(pages[protocol.ExpiryPage])
	return at != 0 && at <= c.now
}

// settleExpiry returns the committed stamp and pages of a key whose TTL may have ended. It first
// has the owner delete the key if so. Only the owner may decide that. Otherwise a read could find
// a key that a listing has omitted.
func (r *Scanner) settleExpiry(ctx context.Context, c *listAttempt, k protocol.Key, isBackup bool) (string, map[string][]byte, error) {
	x, err := r.Engine.Ask(ctx, protocol.Request{Key: k, Method: protocol.DueMethod})
	for err == nil && x.AppCode == protocol.AppRetry { // each request advances a reminder that delays the expiry
		x, err = r.Engine.Ask(ctx, protocol.Request{Key: k, Method: protocol.DueMethod})
	}
	if err != nil || x.Code != protocol.CodeOK && x.Code != protocol.CodeApp {
		return "", nil, retryLater("%s may have expired, and its owner does not confirm it: %s", k, x.Text)
	}
	return r.settle(ctx, c, k, isBackup)
}

// source returns the member from which to fetch a key whose replicas disagree. That is the owner,
// at first. But its copy may be behind, or it may not have answered the request for its copies, which
// is not forwarded as calls are. So each further try picks another of the replicas that answered.
// They are a majority, so one of them has each committed state.
func (c *listAttempt) source(k protocol.Key, owner string, try int) string {
	answered := slices.DeleteFunc(slices.Concat(c.replicaSets(k)...), func(id string) bool { return c.answers[id] == nil })
	if try == 0 && c.answers[owner] != nil || len(answered) == 0 {
		return owner
	}
	return answered[try%len(answered)]
}

// committedStamp asks the owner of a key for the stamp of its committed state.
func committedStamp(ctx context.Context, e *engine.Engine, k protocol.Key) (protocol.Stamp, error) {
	x, err := e.Ask(ctx, protocol.Request{Key: k, Method: protocol.StampMethod})
	if err == nil && x.Code != protocol.CodeOK {
		err = fmt.Errorf("%s: %s", x.Code, x.Text)
	}
	return x.Stamp, err
}

// fetchCopy fetches a member's copy of a key. The stamp is "" if it has none, and pages is nil if
// the copy has no state.
func (r *Scanner) fetchCopy(ctx context.Context, member string, k protocol.Key, isBackup bool,
) (stamp string, pages map[string][]byte, err error) {
	q := chunkQuery{largeCopy: largeCopy{Key: k, IsBackup: isBackup}}
	var all packedPages
	for {
		c, err := requestChunk.Call(ctx, r.Peers.To(member), q)
		if err == nil && c.From != 0 && c.From != q.From {
			err = errBadRequest
		}
		if err != nil {
			return "", nil, fmt.Errorf("read %s of member %s: %w", k, member, err)
		}
		all = append(all[:c.From], c.Data...)
		if !c.More {
			if pages = all.unpack(); pages == nil && len(all) > 0 { // nil would say that the key has no state
				return "", nil, fmt.Errorf("read %s of member %s: %w", k, member, errBadRequest)
			}
			return c.Stamp, pages, nil
		}
		q.Stamp = c.Stamp
		q.From = len(all)
	}
}

// chunkQuery asks for a copy from an offset in its packedPages on. The first query has no Stamp.
type chunkQuery struct {
	largeCopy
	From int
}

// chunk is a part of the packedPages of a copy. It is empty if the copy has no state.
type chunk struct {
	Stamp string // "" if there is no copy
	From  int    // 0 if the member no longer has the copy of the query, and begins again with its current one
	Data  []byte
	More  bool
}

// localChunk answers requestChunk.
func (r *Scanner) localChunk(ctx context.Context, q chunkQuery) (chunk, error) {
	all := r.large.get(q.largeCopy)
	if all == nil || q.From < 0 || q.From > len(all) {
		var stamp protocol.Stamp
		var pages []protocol.Page
		if err := r.Engine.With(ctx, q.Key, func(c *core.Core) { stamp, pages = c.State(q.Key) }); err != nil {
			return chunk{}, err
		}
		q.Stamp = ""
		q.From = 0
		if !stamp.IsZero() {
			q.Stamp = stamp.String()
		}
		if pagesSize(pages, q.IsBackup) == 0 {
			return chunk{Stamp: q.Stamp}, nil
		}
		all = packPages(pages, q.IsBackup)
	}
	end := min(q.From+maxAnswerBytes, len(all))
	c := chunk{Stamp: q.Stamp, From: q.From, Data: all[q.From:end], More: end < len(all)}
	r.large.keep(q.largeCopy, all, c.More)
	return c, nil
}

// largeCopies caches encoded copies while other members fetch them in chunks. Without it, the
// fetch of a large state that changes constantly would never finish.
type largeCopies struct {
	mu sync.Mutex
	of map[largeCopy][]byte
}

type largeCopy struct {
	Key      protocol.Key
	Stamp    string
	IsBackup bool
}

const (
	// maxLargeCopies is the maximum number of cached copies. If one is evicted, its fetch has to
	// start over.
	maxLargeCopies = 4
	// largeCopyTTL is the TTL of a cached copy, in case its fetch is abandoned.
	largeCopyTTL = 10 * time.Second
)

func (l *largeCopies) get(id largeCopy) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.of[id]
}

// keep caches an encoded copy while another member has more chunks of it to fetch, and removes it
// from the cache otherwise.
func (l *largeCopies) keep(id largeCopy, all []byte, more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !more {
		delete(l.of, id)
		return
	}
	if l.of[id] != nil {
		return
	}
	if l.of == nil {
		l.of = map[largeCopy][]byte{}
	}
	for old := range l.of {
		if len(l.of) >= maxLargeCopies {
			delete(l.of, old)
		}
	}
	l.of[id] = all
	time.AfterFunc(largeCopyTTL, func() { l.keep(id, nil, false) })
}

package kinds

import (
	"strings"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// Follower computes the events of a prefix watch from the current states of the keys and the
// entries of their feed. A new watcher takes these steps:
//
//  1. It records the end position of the feed, see NewFollower.
//  2. It reads the current state of each key, see Read.
//  3. It waits until the feed has all changes that these states include, see AppendAwait.
//  4. It records the end position of the feed again, see AllRead.
//  5. It follows the feed from the first position on, see Follow.
//
// Between the two positions, the Follower skips changes that the states of step 2 already include.
// A watcher that resumed in another process would not know these states, so no resume token is
// issued before the second position. The latest event is buffered until then, and carries the
// first token.
type Follower struct {
	prefix  string
	at      core.Stamp            // position in the feed
	read    map[string]core.Stamp // stamps of the states read in step 2; nil after the second position
	settled core.Stamp            // the second position; zero before AllRead
	held    *Change               // the buffered event, or nil
}

// Change is one event of a prefix watch.
type Change struct {
	Key   string // "": nothing has changed, but there is a newer token
	Token string // resume token; "": the initial states are not complete yet
	Stamp core.Stamp
	Lost  bool              // State is missing; read it from the key, which may have a newer one
	State map[string][]byte // empty: the key has no state
}

// NewFollower returns a Follower for a watcher that starts by reading the current state of all
// keys. end is the position returned by FeedTail.
func NewFollower(prefix string, end core.Stamp) *Follower {
	return &Follower{prefix: prefix, at: end, read: map[string]core.Stamp{}}
}

// Resume returns a Follower that continues from the position in a token.
func Resume(prefix string, at core.Stamp) *Follower {
	return &Follower{prefix: prefix, at: at, settled: at}
}

// tokenMark is the prefix of a feed's resume tokens. It keeps them from being mistaken for the
// stamps of a single key.
const tokenMark = "all-"

// ParseToken decodes the resume token of a Change into a position in its feed.
func ParseToken(token string) (core.Stamp, error) {
	rest, marked := strings.CutPrefix(token, tokenMark)
	if at, err := ParseStamp(rest); marked && err == nil && !at.IsZero() {
		return at, nil
	}
	return core.Stamp{}, core.Errorf(core.AppInvalid, "%q is not a token from watching a prefix; those begin with %q", token, tokenMark)
}

// Read records the current state of a key (step 2). It returns the events that are ready for
// delivery.
func (f *Follower) Read(key string, s State) []Change {
	if s.changed {
		f.read[key] = s.Stamp
	}
	if len(s.Pages) == 0 {
		return nil
	}
	return f.show(Change{Key: key, Stamp: s.Stamp, State: s.Pages})
}

// AllRead records the feed's end position after all keys were read (step 4). It returns the events
// that are ready for delivery.
func (f *Follower) AllRead(end core.Stamp) []Change {
	f.settled = end
	return f.release()
}

// Next returns the body of the next core.WatchMethod message to send to the feed.
func (f *Follower) Next() []byte { return appendStamp(binenc.Append(nil, f.prefix), f.at) }

// FollowedPrefix returns the prefix in a message of Follower.Next.
func FollowedPrefix(message []byte) string {
	r := newReader(message)
	return r.Text()
}

// NextAfter returns what Follower.Next will return once the given answer of the feed has been
// processed. The answer must not be empty.
func NextAfter(prefix string, answer []byte) []byte {
	r := newReader(answer)
	return Resume(prefix, r.stamp()).Next()
}

// Follow processes the feed's answer to the message from Next. It returns the events that are
// ready for delivery.
func (f *Follower) Follow(answer []byte) (out []Change, err error) {
	if len(answer) == 0 {
		return f.release(), nil
	}
	r := newReader(answer)
	end := r.stamp()
	for r.More() {
		n, entry := r.Number(), newReader(r.Bytes())
		key := entry.Text()
		events, err := ParseEvents(entry.Rest())
		if err != nil || r.Bad() || entry.Bad() {
			return out, core.Errorf(core.AppInvalid, "cannot decode entry %d of a feed", n)
		}
		var state map[string][]byte
		for i, event := range events {
			state = event.Apply(state)
			if after := n<<entryShift + uint64(i+1); after > f.at.Seq && f.read[key].Less(event.Stamp) {
				if f.at.Seq = after; i == len(events)-1 { // the token stays valid if this entry is dropped
					f.at.Seq = (n + 1) << entryShift
				}
				out = append(out, f.show(Change{Key: key, Stamp: event.Stamp, Lost: event.Lost, State: state})...)
			}
		}
	}
	if f.at != end {
		f.at = end
		out = append(out, f.release()...)
	}
	return out, nil
}

// show buffers c and returns the previously buffered event. Once resume tokens are issued, it also
// returns c immediately.
func (f *Follower) show(c Change) (out []Change) {
	if f.held != nil {
		out = append(out, *f.held)
	}
	f.held = &c
	return append(out, f.release()...)
}

// release returns the buffered event, or an empty one, with the current resume token. It returns
// nil until the Follower has reached the second position.
func (f *Follower) release() []Change {
	if f.settled.IsZero() || f.at.Less(f.settled) {
		return nil
	}
	var c Change
	if f.held != nil {
		c = *f.held
	}
	c.Token, f.held, f.read = tokenMark+f.at.String(), nil, nil
	return []Change{c}
}

func maxStamp(a, b core.Stamp) core.Stamp {
	if a.Less(b) {
		return b
	}
	return a
}

package kinds

import (
	"strings"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// Follower puts together what a watcher of all keys with a prefix sees. A new watcher takes these steps:
//
//  1. It notes the end of the feed, see NewFollower.
//  2. It reads the present state of each key, see Read.
//  3. It waits until the feed has all changes in these states, see AppendAwait.
//  4. It notes the end of the feed again, see AllRead.
//  5. It follows the feed from the first position on, see Follow.
//
// Between the two positions, the Follower leaves out the changes that are part of the states. Another
// process could not do that, so there are no tokens before the second position. The last event is held
// back until then, and gets the first token.
type Follower struct {
	prefix  string
	at      core.Stamp            // position in the feed
	read    map[string]core.Stamp // of the states that were read; nil after the second position
	settled core.Stamp            // the second position; zero before AllRead
	held    *Change
}

// Change is an event of one of many keys.
type Change struct {
	Key   string // "": nothing has changed, but there is a newer token
	Token string // "": the present states are not complete yet
	Stamp core.Stamp
	Lost  bool              // the state has to be read from the key, which may have a later one
	State map[string][]byte // empty: the key has no state
}

// NewFollower returns a Follower that reads all keys first. end is the answer to FeedTail.
func NewFollower(prefix string, end core.Stamp) *Follower {
	return &Follower{prefix: prefix, at: end, read: map[string]core.Stamp{}}
}

// Resume returns a Follower that continues from the position in a token.
func Resume(prefix string, at core.Stamp) *Follower {
	return &Follower{prefix: prefix, at: at, settled: at}
}

// tokenMark begins the tokens of a feed, so that they are not taken for stamps of a key.
const tokenMark = "all-"

// ParseToken returns the position in the token of a Change.
func ParseToken(token string) (core.Stamp, error) {
	rest, marked := strings.CutPrefix(token, tokenMark)
	if at, err := ParseStamp(rest); marked && err == nil && !at.IsZero() {
		return at, nil
	}
	return core.Stamp{}, appErr(BadRequest, "%q is not a token from watching a prefix; those begin with %q", token, tokenMark)
}

// Read takes the state of a key. It returns the events that can be shown now.
func (f *Follower) Read(key string, s State) []Change {
	if s.changed {
		f.read[key] = s.Stamp
	}
	if len(s.Pages) == 0 {
		return nil
	}
	return f.show(Change{Key: key, Stamp: s.Stamp, State: s.Pages})
}

// AllRead takes the second position. It returns the events that can be shown now.
func (f *Follower) AllRead(end core.Stamp) []Change {
	f.settled = end
	return f.release()
}

// Next returns the message with core.WatchMethod that the feed has to get.
func (f *Follower) Next() []byte { return appendStamp(binenc.Append(nil, f.prefix), f.at) }

// FollowedPrefix returns the prefix in a message of Follower.Next.
func FollowedPrefix(message []byte) string {
	r := newReader(message)
	return r.Text()
}

// NextAfter returns what Follower.Next will return after an answer of the feed that is not empty.
func NextAfter(prefix string, answer []byte) []byte {
	r := newReader(answer)
	return Resume(prefix, r.stamp()).Next()
}

// Follow takes the answer of the feed to Next. It returns the events that can be shown now.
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
			return out, appErr(Internal, "cannot decode entry %d of a feed", n)
		}
		var state map[string][]byte
		for i, event := range events {
			state = event.Apply(state)
			if after := n<<entryShift + uint64(i+1); after > f.at.Seq && f.read[key].Less(event.Stamp) {
				if f.at.Seq = after; i == len(events)-1 { // so the token outlives this entry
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

// show returns the event that was held back, and holds this one back instead. Once there are tokens,
// it returns this one.
func (f *Follower) show(c Change) (out []Change) {
	if f.held != nil {
		out = append(out, *f.held)
	}
	f.held = &c
	return append(out, f.release()...)
}

// release returns the present token, with the event that was held back. It returns nil if there is no
// token yet.
func (f *Follower) release() []Change {
	if f.settled.IsZero() || f.at.Less(f.settled) {
		return nil
	}
	var c Change
	if f.held != nil {
		c = *f.held
	}
	c.Token, f.held, f.read = tokenMark+StampString(f.at), nil, nil
	return []Change{c}
}

func higher(a, b core.Stamp) core.Stamp {
	if a.Less(b) {
		return b
	}
	return a
}

package kinds

import (
	"chainmail/engine/core"
	"chainmail/internal/fields"
)

// Follower puts together what somebody sees who watches all keys with a prefix. First it reads the
// present state of each key, see Read. Then it follows the feed, see Follow.
//
// The feed may have some changes that were already part of the states that were read. The Follower
// leaves them out. Until it is past them, there is no token to continue with. It holds back the last
// event until then, so that every watcher gets one.
type Follower struct {
	prefix  string
	at      core.Stamp            // position in the feed
	known   map[string]core.Stamp // the position up to which the state that was read of a key has the changes
	settled core.Stamp            // the highest of these positions
	reads   bool                  // keys are still being read
	held    *Change
}

// Change is an event of one of many keys.
type Change struct {
	Key   string
	Token string // "": the present states are not complete yet
	Stamp core.Stamp
	Lost  bool              // the state has to be read from the key, which may have a later one
	State map[string][]byte // empty: the key has no state
}

// NewFollower returns a Follower that reads all keys first. begin is the answer to FeedBegin.
func NewFollower(prefix string, begin []byte) (*Follower, error) {
	r := newReader(begin)
	f := &Follower{prefix: prefix, at: r.stamp(), known: map[string]core.Stamp{}, reads: true}
	if r.Bad() {
		return nil, appErr(Internal, "a feed begins with %d bytes that are no position", len(begin))
	}
	return f, nil
}

// Resume returns a Follower that continues from the position in a token.
func Resume(prefix string, at core.Stamp) *Follower { return &Follower{prefix: prefix, at: at} }

// Read takes the state of a key. It returns the events that can be shown now.
func (f *Follower) Read(key string, s State) []Change {
	if s.at.Epoch == f.at.Epoch && f.at.Less(s.at) {
		f.known[key], f.settled = s.at, higher(f.settled, s.at)
	}
	if len(s.Pages) == 0 {
		return nil
	}
	return f.show(Change{Key: key, Stamp: s.Stamp, State: s.Pages})
}

// AllRead is called after all keys were read.
func (f *Follower) AllRead() []Change {
	f.reads = false
	return f.release()
}

// Next returns the message with core.WatchMethod that the feed has to get.
func (f *Follower) Next() []byte { return appendStamp(fields.Append(nil, f.prefix), f.at) }

// NextAfter returns what Follower.Next will return after an answer of the feed that is not empty.
func NextAfter(prefix string, answer []byte) []byte {
	r := newReader(answer)
	return Resume(prefix, r.stamp()).Next()
}

// FollowedPrefix returns the prefix in a message of Follower.Next.
func FollowedPrefix(message []byte) string {
	r := newReader(message)
	return r.Text()
}

// Follow takes the answer of the feed to Next. It returns the events that can be shown now.
func (f *Follower) Follow(answer []byte) (out []Change, err error) {
	if len(answer) == 0 {
		return nil, nil
	}
	r := newReader(answer)
	end := r.stamp()
	for r.More() {
		n := r.Number()
		entry := newReader(r.Bytes())
		key := entry.Text()
		events, err := ParseEvents(entry.Rest())
		if err != nil || r.Bad() || entry.Bad() {
			return out, appErr(Internal, "cannot decode entry %d of a feed", n)
		}
		skip := f.at.Seq - min(f.at.Seq, n<<entryShift) // changes of the entry that were shown before
		at := core.Stamp{Epoch: f.at.Epoch, Seq: n << entryShift}
		shown := !at.Less(f.known[key])
		var state map[string][]byte
		for i, event := range events {
			state = event.Apply(state)
			if at.Seq++; shown && uint64(i) >= skip {
				f.at = at
				out = append(out, f.show(Change{Key: key, Stamp: event.Stamp, Lost: event.Lost, State: state})...)
			}
		}
		f.at.Seq = (n + 1) << entryShift
		out = append(out, f.release()...)
	}
	if f.at = end; !f.at.Less(f.settled) {
		f.known = nil
	}
	return append(out, f.release()...), nil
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

// release returns the event that was held back if there is a token for it.
func (f *Follower) release() []Change {
	if f.held == nil || f.reads || f.at.Less(f.settled) {
		return nil
	}
	c := *f.held
	c.Token = StampString(f.at)
	f.held = nil
	return []Change{c}
}

func higher(a, b core.Stamp) core.Stamp {
	if a.Less(b) {
		return b
	}
	return a
}

package core

import (
	"cmp"
	"strings"

	"chainmail/ring"
)

// session collects the answers of sources. A key is filled when R members of its replica set on
// Base have answered for it completely.
type session struct {
	on              bool
	id              uint64 // StepBegan, or the incarnation that refills
	serial          uint64 // unique among all sessions of all runs
	mode            PullMode
	started         uint64 // placement version at which it began
	survey          survey
	needs           []need // replica sets; R members of each have to answer
	sources         map[string]*reading
	hasPendingFetch queue[*slot]     // copies of which a newer state is known; checked again in turn
	singles         map[single]retry // pulls of single keys that are not answered
	done            bool
	any             bool // this member has filled something
	anew            bool // all members of some replica set lost their memory, so its keys start again
	keys            int  // states copied from sources
	bytes           int  // bytes of those states
	copied          bool

	// While clearing is true, old copies of gained keys are still being forgotten, and no source is
	// asked for anything. The next copies to look at have tokens from cleared on.
	clearing bool
	cleared  ring.Token
}

// single is the pull of one key from one source.
type single struct {
	key  Key
	from string
}

// retry tells when a request may be sent again.
type retry struct{ at, pause Time }

// singleAgain is the first pause before a single key is pulled again.
const singleAgain = 2 * receivingWait

// mayAsk reports whether a single key may be pulled now, and records the pull. Each answer has the
// whole state, so the pauses grow while one may be on its way.
func (f *session) mayAsk(x single, now Time) bool {
	last := f.singles[x]
	if now < last.at {
		return false
	}
	if f.singles == nil {
		f.singles = map[single]retry{}
	}
	pause := min(max(2*last.pause, singleAgain), pullTimeout)
	f.singles[x] = retry{now + pause, pause}
	return true
}

// reading is the walk over one source's copies.
type reading struct {
	id     string
	from   ring.Token // the source has answered for all tokens below this, unless done
	done   bool
	stride int    // buckets that the last answer has reached into; 0: there was none
	gave   bool   // copy stage: it has sent all copies that it has to bring, see bringer
	passes int    // complete passes after that
	newer  int    // entries of this pass that were newer than the copies here
	seq    uint64 // of the Pull under way, 0 if none
	fetch  uint64 // of the Fetch under way, 0 if none
	keys   []Key  // keys that this Fetch asks for
	sent   Time
	fetchT Time
	next   Time // the source is not asked before this time
	late   int  // consecutive requests that were not answered in time
	since  uint64
	now    uint64
	run    uint64
	empty  bool   // it reported that it is refilling too and has filled nothing
	why    string // why it sends nothing now, "" if it does

	lastError string // the last value of why that was not ""
	failedAt  Time
}

// answerTimeout returns how long to wait for an answer of a source. An answer has at least one whole
// copy. On a slow connection the source must not be asked again and again before that can arrive.
func (s *reading) answerTimeout() Time { return pullTimeout << min(s.late, 5) }

// fail records why a source sends nothing now.
func (s *reading) fail(why string, now Time) {
	s.why, s.lastError, s.failedAt = why, why, now
}

// restart begins another walk over the source's copies. It asks only for changes since the last
// complete walk.
func (s *reading) restart() {
	*s = reading{id: s.id, gave: s.gave, passes: s.passes, since: s.since, run: s.run, sent: s.sent}
}

// bringing reports whether some sources are still sending the copies that they have to bring. The
// first complete answers come after that. They are short if all those copies are here.
func (f *session) bringing() bool {
	for _, src := range f.sources {
		if !src.gave && src.why == "" {
			return true
		}
	}
	return false
}

// pulls returns how many pulls are in progress.
func (f *session) pulls() (n int) {
	for _, src := range f.sources {
		if src.seq != 0 {
			n++
		}
	}
	return n
}

// abandonPulls stops waiting for answers that the session no longer needs. Other shards may need the
// places of these pulls.
func (f *session) abandonPulls() {
	for _, src := range f.sources {
		src.seq = 0
	}
}

// missing lists the sources that a session waits for, with the reasons.
func (f *session) missing() string {
	var out []string
	for _, id := range sortedKeys(f.sources) {
		if src := f.sources[id]; !src.done {
			out = append(out, id+" ("+cmp.Or(src.why, "reading")+")")
		}
	}
	return strings.Join(out, ", ")
}

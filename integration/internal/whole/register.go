package whole

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// register is the model of one kv key. Each write has a unique value, and its stamp is its place in
// the order of writes. So every check is a comparison. A declared loss may take the key back to an
// earlier write, but later writes must still get higher stamps.
type register struct {
	key    string
	losses *periods

	mu     sync.Mutex
	writes map[string]*write // by the name at the start of the value
	stamps map[protocol.Stamp]*write
	newest protocol.Stamp // the newest stamp that a finished call has returned

	floor     protocol.Stamp // like newest, but it begins again after a loss
	floorMark int            // of losses, before the call that has returned floor
}

// bound is what was known of a register when a call began.
type bound struct {
	stamp protocol.Stamp // a write must get a newer one, and a read must not return an older one
	mark  int            // of the losses
}

// write is one put or compare-and-swap.
type write struct {
	name    string
	size    int
	swaps   bool
	expect  protocol.Stamp // the stamp that a compare-and-swap expects
	stamp   protocol.Stamp // zero while it is not known
	refused error          // why it was not run
	mark    int            // of the losses, before it was first sent
}

func newRegister(key string, losses *periods) *register {
	return &register{key: key, losses: losses, writes: map[string]*write{}, stamps: map[protocol.Stamp]*write{}}
}

// value returns the bytes of a write: its name, and a filler that depends on it.
func (w *write) value() []byte {
	b := append([]byte(w.name), '|')
	for len(b) < w.size {
		b = append(b, w.name...)
	}
	return b[:max(w.size, len(w.name)+1)]
}

// begin notes a write that is about to be sent; w is nil for a read.
func (r *register) begin(w *write) bound {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := bound{mark: r.losses.mark()}
	if w != nil {
		w.mark = b.mark
		r.writes[w.name] = w
		b.stamp = r.newest
	} else if !r.losses.anySince(r.floorMark) {
		b.stamp = r.floor
	}
	return b
}

// wrote checks the answer to a write.
func (r *register) wrote(w *write, b bound, text string, err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		if notRun(err) || errors.Is(err, rpc.ErrStampMismatch) {
			w.refused = err
		}
		return r.checkRefused(w)
	}
	s, err := parseStamp(text)
	if err != nil {
		return fmt.Errorf("put %s of kv/%s returned the stamp %q: %w", w.name, r.key, text, err)
	}
	if !b.stamp.Less(s) {
		return fmt.Errorf("put %s of kv/%s returned stamp %s, which is not above %s that was seen before it began",
			w.name, r.key, text, b.stamp.String())
	}
	return r.note(w, s, b)
}

// read checks the answer to a get.
func (r *register) read(b bound, value []byte, text string, err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	floor := b.stamp
	if r.losses.anySince(b.mark) {
		floor = protocol.Stamp{}
	}
	switch {
	case errors.Is(err, rpc.ErrNotFound) && !floor.IsZero():
		return fmt.Errorf("get of kv/%s found nothing, although the write with stamp %s was seen before", r.key, floor.String())
	case err != nil:
		return nil
	}
	name, _, _ := bytes.Cut(value, []byte("|"))
	w := r.writes[string(name)]
	if w == nil || !bytes.Equal(value, w.value()) {
		return fmt.Errorf("get of kv/%s returned a value that nobody wrote: %d bytes that begin with %q",
			r.key, len(value), value[:min(len(value), 24)])
	}
	s, err := parseStamp(text)
	if err != nil {
		return fmt.Errorf("get of kv/%s returned the stamp %q: %w", r.key, text, err)
	}
	if s.Less(floor) {
		return fmt.Errorf("get of kv/%s returned stamp %s, although %s was seen before it began", r.key, text, floor.String())
	}
	return r.note(w, s, b)
}

// note records the stamp of a write. It checks that the write has no other stamp and the stamp no
// other write.
func (r *register) note(w *write, s protocol.Stamp, b bound) error {
	text := s.String()
	if o := r.stamps[s]; o != nil && o != w {
		return fmt.Errorf("%w: stamp %s of kv/%s stands for two writes: %s and %s", errStamps, text, r.key, o.name, w.name)
	}
	mayHaveRunAgain := r.losses.anySince(w.mark)
	if !w.stamp.IsZero() && w.stamp != s && !mayHaveRunAgain {
		return fmt.Errorf("%w: write %s of kv/%s has two stamps: %s and %s", errStamps, w.name, r.key, w.stamp.String(), text)
	}
	w.stamp, r.stamps[s] = s, w
	if r.newest.Less(s) {
		r.newest = s
	}
	if r.floor.Less(s) || r.losses.anySince(r.floorMark) {
		r.floor = s
		r.floorMark = b.mark
	}
	return r.checkRefused(w)
}

var errStamps = errors.New("stamps are not unique")

func (r *register) checkRefused(w *write) error {
	if w.refused != nil && !w.stamp.IsZero() {
		return fmt.Errorf("write %s of kv/%s took effect with stamp %s, although its caller was told that it was not run: %w",
			w.name, r.key, w.stamp.String(), w.refused)
	}
	return nil
}

// check verifies the order of all writes. No write may lie between a compare-and-swap and the stamp
// that it expected.
func (r *register) check() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := slices.SortedFunc(maps.Values(r.stamps), func(a, b *write) int {
		if a.stamp.Less(b.stamp) {
			return -1
		}
		return 1 // no two writes have the same stamp
	})
	var last *write
	for _, w := range all {
		followsKeptWrite := last != nil && !r.losses.anySince(last.mark)
		if w.swaps && followsKeptWrite && last.stamp != w.expect && w.expect.Less(last.stamp) {
			return fmt.Errorf("compare-and-swap %s of kv/%s expected stamp %s and replaced %s of %s",
				w.name, r.key, w.expect.String(), last.stamp.String(), last.name)
		}
		last = w
	}
	return nil
}

// notRun reports whether an error promises that the message changed nothing.
func notRun(err error) bool {
	class := rpc.ClassOf(err)
	return class.NoEffect() || class != rpc.ErrUnknownOutcome && errors.Is(err, rpc.ErrFailed)
}

// parseStamp parses the stamp of a write, which always names a member.
func parseStamp(text string) (protocol.Stamp, error) {
	s, err := kinds.ParseStamp(text)
	if err != nil || s.Epoch.Member == "" {
		return s, fmt.Errorf("%q is not a stamp in the form version.number.sequence@member", text)
	}
	return s, nil
}

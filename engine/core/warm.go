package core

import "chainmail/ring"

// Warmer brings what the next steps need of their keys into the processor's cache. A step follows
// five pointers from a key to its pages, and waits for memory at each of them. A Warmer follows them
// for many keys side by side. It changes nothing in a Core, so using it is optional.
type Warmer struct {
	tokens []ring.Token
	slots  []*slot
	rounds []shareOp
	acts   []*activation
	sum    uint64 // of all that was read, or the compiler would leave the reads out
}

// shareOp is an operation of a share that a replica has answered.
type shareOp struct {
	share uint8
	op    uint64
}

// Add notes the keys and rounds of an input, which nobody else may use meanwhile. It reports
// whether more are worth adding.
func (w *Warmer) Add(in Input) bool {
	switch in := in.(type) {
	case *Call:
		w.tokens = append(w.tokens, in.token.of(&in.Key))
	case *Group:
		for i := range in.Msgs {
			var tok ring.Token
			switch b := in.Msgs[i].Body.(type) {
			case *Ask:
				tok = tokenOf(b.Key)
			case *Accept:
				tok = b.token.of(&b.Key)
			case *Confirm:
				tok = tokenOf(b.Key)
			case *Accepted:
				w.rounds = append(w.rounds, shareOp{in.Msgs[i].Share, b.Op})
				continue
			default:
				continue
			}
			if shareOf(tok, Shares) == int(in.Msgs[i].Share) { // other shares may belong to another goroutine
				w.tokens = append(w.tokens, tok)
			}
		}
	}
	return len(w.tokens)+len(w.rounds) < together
}

// Warm reads the slots and rounds that were added. Nobody may step their cores meanwhile.
func (w *Warmer) Warm(cores []*Core) {
	if len(w.tokens) > 1 {
		w.find(cores)
		w.read()
		clear(w.slots)
	}
	if len(w.rounds) > 1 {
		w.readRounds(cores)
		clear(w.acts)
	}
	w.tokens, w.slots, w.rounds, w.acts = w.tokens[:0], w.slots[:0], w.rounds[:0], w.acts[:0]
}

// readRounds reads what an owner needs to end the rounds.
func (w *Warmer) readRounds(cores []*Core) {
	for _, x := range w.rounds {
		if a := cores[x.share].owner.byOp.get(x.op); a != nil {
			w.acts = append(w.acts, a)
		}
	}
	var sum uint64
	for _, a := range w.acts {
		sum += a.gen + uint64(a.sure) + uint64(a.since)
	}
	for _, a := range w.acts {
		sum += a.slot.seq + a.op + uint64(len(a.mailbox)+len(a.batch.answers)+len(a.sent.batch.answers)+len(a.ending)) + a.sent.stamp.Seq
	}
	for _, a := range w.acts {
		for i := range a.answers {
			sum += uint64(a.answers[i].code)
		}
		if r := a.round; r != nil && len(r.batch.answers) > 0 {
			sum += r.batch.answers[0].held.id + r.batch.answers[0].result.Version
		}
	}
	w.sum += sum
}

func (w *Warmer) find(cores []*Core) {
	for _, tok := range w.tokens {
		if l := cores[shareOf(tok, Shares)].slots.lookupOf(tok); l.taken > 0 {
			w.sum += uint64(l.places[l.home(tok)].token)
		}
	}
	for _, tok := range w.tokens {
		if s := cores[shareOf(tok, Shares)].slots.lookupOf(tok).first(tok); s != nil {
			w.slots = append(w.slots, s)
		}
	}
}

// warmPages is how many pages of a key are read. Most keys have one for requests and one for state.
const warmPages = 2

// read has a loop for each pointer on the way, so that the reads of a loop do not wait for each other.
func (w *Warmer) read() {
	var sum uint64
	for _, s := range w.slots {
		sum += s.seq + uint64(len(s.id.Name)) + s.stamp.Seq
	}
	for _, s := range w.slots {
		sum += endsOf(s.id.Name) + uint64(len(s.loose.one)+len(s.above.Member))
	}
	for _, s := range w.slots {
		for i := range min(len(s.loose.one), warmPages) {
			sum += uint64(len(s.loose.one[i].Name) + len(s.loose.one[i].Data))
		}
		if a := s.act; a != nil {
			sum += a.id + a.epoch.Number + uint64(a.size) + uint64(a.since)
		}
	}
	for _, s := range w.slots {
		if s.act != nil && len(s.loose.one) > 0 {
			sum += endsOf(s.loose.one[0].Data)
		}
	}
	w.sum += sum
}

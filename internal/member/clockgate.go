package member

import (
	"sync"

	"chainmail/engine"
	"chainmail/engine/protocol"
)

// clockGate is an engine.Runner that holds messages from a jump of the wall clock until its
// comparison. If all clocks have jumped, a message would otherwise see expired keys, and would store
// a TTL that ends a moment later.
type clockGate struct {
	clock  *Clock
	runner engine.Runner

	mu   sync.Mutex
	held map[uint64]*heldActivation
}

// heldActivation keeps the end of an activation behind its held messages. The runner would
// otherwise start an actor that nobody ends.
type heldActivation struct {
	messages int
	ended    *protocol.Ended
}

// Gate returns a Runner that passes messages to r while the cluster time is certain, and holds them
// during a comparison otherwise.
func (c *Clock) Gate(r engine.Runner) engine.Runner {
	return &clockGate{clock: c, runner: r, held: map[uint64]*heldActivation{}}
}

func (g *clockGate) Run(e *protocol.Execute, done func(*protocol.Executed)) *protocol.Executed {
	if g.clock.isCompared() {
		e.Wall = g.clock.Wall() // the core learns of a jump only with its next tick
		return g.runner.Run(e, done)
	}
	id := e.Activation
	g.hold(id)
	g.clock.afterComparison(func() {
		e.Wall = g.clock.Wall()
		x := g.runner.Run(e, done)
		if ended := g.release(id); ended != nil {
			g.runner.Ended(ended)
		}
		if x != nil {
			done(x)
		}
	})
	return nil
}

func (g *clockGate) Ended(e *protocol.Ended) {
	g.mu.Lock()
	a := g.held[e.Activation]
	if a != nil {
		a.ended = e
	}
	g.mu.Unlock()
	if a == nil {
		g.runner.Ended(e)
	}
}

func (g *clockGate) hold(activation uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.held[activation] == nil {
		g.held[activation] = new(heldActivation)
	}
	g.held[activation].messages++
}

// release undoes hold. After the last message, it returns the activation's end, if that has come.
func (g *clockGate) release(activation uint64) *protocol.Ended {
	g.mu.Lock()
	defer g.mu.Unlock()
	a := g.held[activation]
	a.messages--
	if a.messages > 0 {
		return nil
	}
	delete(g.held, activation)
	return a.ended
}

package host

import (
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
)

// activation is what the Host keeps in memory for one activation of the engine. A key of a built-in type
// has one only if it needs a field of it.
type activation struct {
	hasEnded atomic.Bool
	instance atomic.Pointer[instance] // nil until a message reaches an actor of the application

	// Only the running message sets these, and each is nil until it is needed.
	dedup    *dedup.Table // of a built-in type, if it is large
	endpoint *endpoint
	lookups  atomic.Pointer[lookups] // see discardLookups

	isMovingOutcomes atomic.Bool
}

// findActivation returns the activation with an ID, or nil if the Host has nothing for it.
func (h *Host) findActivation(id uint64) *activation {
	found, _ := h.activations.Load(id)
	a, _ := found.(*activation)
	return a
}

// activation returns the activation that runs e, creating it if necessary. It must be called before Run
// returns. Later, Ended may have been called, and nothing would remove a new one.
func (h *Host) activation(e *protocol.Execute) *activation {
	a := h.findActivation(e.Activation)
	if a == nil {
		a = new(activation)
		h.activations.Store(e.Activation, a)
	}
	return a
}

// instance returns the actor of e's activation, creating it if necessary.
func (h *Host) instance(d *Type, e *protocol.Execute) *instance {
	a := h.activation(e)
	i := a.instance.Load()
	if i == nil {
		i = &instance{h: h, d: d, act: a, key: e.Key}
		i.background = Turn{i: i, isBackground: true}
		i.ctx = lazyCtx{Context: h.ctx, of: &i.background}
		a.instance.Store(i)
	}
	return i
}

// instances returns the actors of all activations.
func (h *Host) instances() (all []*instance) {
	for _, a := range h.activations.Range {
		if i := a.(*activation).instance.Load(); i != nil {
			all = append(all, i)
		}
	}
	return all
}

// invalidate discards what the Host has derived from an activation's pages. The decoded state may have
// changes that the core has refused, or lack those of another owner.
func (h *Host) invalidate(id uint64) {
	a := h.findActivation(id)
	if a == nil {
		return
	}
	a.dedup = nil
	a.discardLookups()
	if i := a.instance.Load(); i != nil {
		i.isStale.Store(true) // the engine must not wait for i.mu
	}
}

// Ended releases what the Host holds for an activation that the engine has ended. It cancels the
// activation's context, and calls OnDeactivate after the running handler has returned.
func (h *Host) Ended(e *protocol.Ended) {
	a := h.findActivation(e.Activation)
	if a == nil {
		return
	}
	a.hasEnded.Store(true)
	a.discardLookups()
	if i := a.instance.Load(); i != nil {
		i.ctx.end()
		h.goUnlessClosed(func() { i.end(e.Reason) }) // otherwise Close has found the instance, and ends it
	}
	h.activations.Delete(e.Activation)
}

// goUnlessClosed runs f on a goroutine for which Close waits. It reports false, and does nothing, if Close
// has been called.
func (h *Host) goUnlessClosed(f func()) bool {
	h.closing.RLock()
	defer h.closing.RUnlock()
	if !h.closed {
		h.wg.Go(f)
	}
	return !h.closed
}

package member

import (
	"context"
	"maps"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
)

const (
	// pinCountInterval is how often a member counts its pinned keys.
	pinCountInterval = time.Second
	// pinsChangeDivisor sets the threshold for reporting a count again: it must have changed by
	// more than 1/pinsChangeDivisor of the reported value.
	pinsChangeDivisor = 10
)

// pins keeps a membership.Pin in the Raft log for each type of which this member has pinned keys. The
// cores write such keys only while the type's gate is open.
//
//	       the log has the pin, and the member is active
//	closed ---------------------------------------------> open
//	 |  ^  <---------------------------------------------
//	 |  |                     no keys
//	 |  | the log has no pin
//	 v  |
//	withdrawn, if there are still no keys
//
// A gate opens only after a placement that has both the pin and the member's place on the ring. So any
// change that removes the member comes later in the log, and warns of the pin.
type pins struct {
	*clusterView
	gates  map[string]gate // by type; only run uses it
	wanted chan struct{}   // capacity 1: a key waits for its gate
}

// gate says whether the keys of a pinned type may be written.
type gate uint8

const (
	gateClosed gate = iota
	gateOpen
	gateWithdrawn // the pin may vanish at any moment, so the gate must not open
)

// pinUse is what the member knows of its keys of one pinned type.
type pinUse struct {
	recorded int  // keys according to the log
	stored   int  // keys in the store
	isInUse  bool // more may be on their way to the store
}

func (u pinUse) hasKeys() bool { return u.stored > 0 || u.isInUse }

func newPins(k *clusterView) *pins {
	return &pins{clusterView: k, gates: map[string]gate{}, wanted: make(chan struct{}, 1)}
}

// run keeps the gates and the pins up to date, until the member stops.
func (k *pins) run() {
	w := k.Coordinator.Watch()
	defer w.Close()
	ticker := time.NewTicker(pinCountInterval)
	defer ticker.Stop()
	for {
		// Only the ticker corrects counts. Each correction changes the placement, and would start the next.
		tolerates := func(pinUse) bool { return true }
		select {
		case <-w.C():
		case <-k.wanted:
		case <-ticker.C:
			tolerates = pinUse.isRecordedClosely
		case <-k.ctx.Done():
			return
		}
		if err := k.update(tolerates); err != nil {
			k.Logger.Debug("pinned keys are not recorded yet", "member", k.ID, "error", err)
		}
	}
}

func (u pinUse) isRecordedClosely() bool {
	return max(u.stored-u.recorded, u.recorded-u.stored) <= u.recorded/pinsChangeDivisor
}

// update moves the gates, and proposes the pins that are missing, withdrawn, or have a count that is not tolerated.
func (k *pins) update(tolerates func(pinUse) bool) error {
	p := k.Placement()
	m, _ := p.Member(k.ID)
	if !k.isSelf(m) { // an earlier process may still withdraw the pins of p
		return nil
	}
	isActive := m.State == membership.Active
	uses, err := k.moveGates(p, isActive)
	if err != nil {
		return err
	}
	var counts []membership.Pin
	var withdrawn []string
	for _, typ := range slices.Sorted(maps.Keys(uses)) {
		switch u := uses[typ]; {
		case k.gates[typ] == gateWithdrawn:
			withdrawn = append(withdrawn, typ)
		case u.stored > 0 && (u.recorded == 0 || !tolerates(u)):
			counts = append(counts, membership.Pin{Member: k.ID, Type: typ, Keys: u.stored})
		case u.isInUse && u.recorded == 0 && isActive: // otherwise the pin would open no gate
			counts = append(counts, membership.Pin{Member: k.ID, Type: typ, Keys: 1})
		}
	}
	ctx, done := context.WithTimeout(k.ctx, attemptTimeout)
	defer done()
	switch {
	case len(withdrawn) > 0:
		err = k.Coordinator.WithdrawPins(ctx, k.ID, withdrawn, p.Revision)
	case len(counts) > 0:
		err = k.Coordinator.ReportPins(ctx, counts)
	default:
		return nil
	}
	k.Coordinator.FetchPlacement(k.ctx) // keys may wait for it, and it begins the next round
	return err
}

// moveGates opens and closes gates until they fit p and the keys. It returns the use of each pinned type.
func (k *pins) moveGates(p *membership.Placement, isActive bool) (map[string]pinUse, error) {
	for {
		uses, err := k.count(p)
		if err != nil {
			return nil, err
		}
		hasMoved := false
		for typ, u := range uses {
			next := k.nextGate(k.gates[typ], u, isActive)
			hasMoved = hasMoved || next != k.gates[typ]
			k.gates[typ] = next
		}
		if !hasMoved {
			return uses, nil
		}
	}
}

// nextGate returns the state that follows g. u must have been counted while the cores had g.
func (k *pins) nextGate(g gate, u pinUse, isActive bool) gate {
	switch {
	case u.recorded == 0:
		return gateClosed
	case g == gateClosed && u.hasKeys() && isActive:
		return gateOpen
	case u.hasKeys() || !k.Coordinator.HasLeader(): // without a leader, new keys could get no pin again
		return g
	case g == gateOpen: // a key may have been written since the count
		return gateClosed
	}
	return gateWithdrawn
}

// count passes the gates to the cores, and returns the use of each pinned type since then.
func (k *pins) count(p *membership.Placement) (map[string]pinUse, error) {
	var types, open, inUse []string
	for typ, replicas := range p.Replicas {
		if replicas == membership.Pinned {
			types = append(types, typ)
		}
		if k.gates[typ] == gateOpen {
			open = append(open, typ)
		}
	}
	if len(types) == 0 {
		return nil, nil
	}
	if err := k.Engine.Each(k.ctx, func(c *core.Core) { inUse = append(inUse, c.OpenPinned(open)...) }); err != nil {
		return nil, err
	}
	// The store is read last, so that a key on its way there is in at least one of the two.
	stored := k.Store.Totals().Types
	uses := map[string]pinUse{}
	for _, typ := range types {
		uses[typ] = pinUse{p.PinnedKeys(k.ID, typ), stored[typ].Keys, slices.Contains(inUse, typ)}
	}
	return uses, nil
}

package host

import "chainmail/engine/protocol"

// These give the tests that need package actor access to this package.

type State = state

const (
	SchemaPage = schemaPage
	DoMethod   = doMethod
	DoneMethod = doneMethod
)

func (d *Type) Load(kept protocol.Pages) (*State, error) { return d.load(kept) }

func (d *Type) LoadAndMigrate(kept protocol.Pages) (*State, []protocol.Change, error) {
	return d.loadAndMigrate(d.anyKey(), kept)
}

// Activate loads a state as an activation does at a cluster version.
func (d *Type) Activate(kept protocol.Pages, cluster int) (*State, []protocol.Change, error) {
	s, changes, err := d.LoadAndMigrate(kept)
	if err != nil {
		return nil, nil, err
	}
	return s, changes, s.activate(cluster, changes)
}

func (s *state) Resume(cluster int) error {
	_, err := s.resume(cluster)
	return err
}

func (s *state) TakeInto(out []protocol.Change) ([]protocol.Change, error) { return s.takeChanges(out) }

func (s *state) Value() any                       { return s.ptr.Interface() }
func (s *state) Take() ([]protocol.Change, error) { return s.takeChanges(nil) }
func (s *state) On(kept protocol.Pages)           { s.rebase(kept) }
func (s *state) Undo() error                      { return s.undo() }
func (s *state) Bound(maximum int64)              { s.setMaxBytes(maximum) }

// RunNow runs a message and waits for its outcome.
func (h *Host) RunNow(e *protocol.Execute) *protocol.Executed {
	done := make(chan *protocol.Executed, 1)
	if x := h.Run(e, func(x *protocol.Executed) { done <- x }); x != nil {
		return x
	}
	return <-done
}

var ParseClaim = parseClaim

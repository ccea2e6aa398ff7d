package whole

import (
	"slices"
	"testing"
)

// coverageSeeds is the number of seeds within which each pair must occur.
const coverageSeeds = 5000

var (
	stepFaults = slices.Concat(lifecycleFaults, outageFaults, swapFaults, maintenanceFaults, []Fault{RollingUpdate, ReplaceProgram})
	allFaults  = slices.Concat(eventFaults, stallFaults, steeringFaults, []Fault{Split, Fill, SetReplicas, Suspend}, stepFaults)
)

// features has what a script may or may not use. Each worker uses workflows, topics, indexes and
// all else that worker.run lists.
var features = map[string]func(*Script) bool{
	"workers":                      func(s *Script) bool { return s.Workers > 0 },
	"workers with short queues":    func(s *Script) bool { return s.Workers > 0 && s.Limits.Queued > 0 },
	"workers with small queues":    func(s *Script) bool { return s.Workers > 0 && s.Limits.QueuedBytes > 0 },
	"workers with small mailboxes": func(s *Script) bool { return s.Workers > 0 && s.Limits.Mailbox > 0 },
	"workers with a state limit":   func(s *Script) bool { return s.Workers > 0 && s.Limits.State > 0 },
	"transfer limits":              func(s *Script) bool { return s.Transfer.Rate > 0 },
	"idempotency keys":             func(s *Script) bool { return s.Keyed },
	"timers":                       func(s *Script) bool { return s.Timers },
	"local reads":                  func(s *Script) bool { return s.Type.LocalReads },
	"idle timeouts":                func(s *Script) bool { return s.Type.Idle > 0 },
	"large states":                 func(s *Script) bool { return s.Type.Body > 0 },
	"large answers":                func(s *Script) bool { return s.Type.Answer > 0 },
	"zones":                        func(s *Script) bool { return s.HasZones },
	"small disks":                  func(s *Script) bool { return s.HasSmallDisks && s.Durable },
	"large values":                 func(s *Script) bool { return s.Big > 0 },
}

// scriptsByFault returns the scripts of the first coverageSeeds seeds, by the faults that they have.
func scriptsByFault() map[Fault][]*Script {
	scripts := map[Fault][]*Script{}
	for seed := range uint64(coverageSeeds) {
		s := NewScript(seed)
		for _, e := range s.Events {
			scripts[e.What] = append(scripts[e.What], s)
		}
		for _, x := range s.Steps {
			scripts[x.Kind] = append(scripts[x.Kind], s)
		}
	}
	return scripts
}

func TestEveryFaultMeetsEveryFeature(t *testing.T) {
	scripts := scriptsByFault()
	for fault := range scripts {
		if !slices.Contains(allFaults, fault) && fault != Join { // it only sets the size of a ring; see JoinRing
			t.Errorf("allFaults lacks %q", fault)
		}
	}
	for _, fault := range allFaults {
		for name, isUsedBy := range features {
			if !slices.ContainsFunc(scripts[fault], isUsedBy) {
				t.Errorf("no script has %q and %s", fault, name)
			}
		}
	}
}

// Any two steps occur in one script, except that it changes its indexes only once.
func TestEveryStepMeetsEveryOther(t *testing.T) {
	scripts := scriptsByFault()
	for _, a := range slices.Concat(lifecycleFaults, maintenanceFaults) {
		for _, b := range stepFaults {
			if !slices.ContainsFunc(scripts[a], func(s *Script) bool { return s.hasStep(b) }) {
				t.Errorf("no script has %q and %q", a, b)
			}
		}
	}
}

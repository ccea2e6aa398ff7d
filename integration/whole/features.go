package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// FeatureScript is a run that combines features with each other and with the actions of an
// operator. Workers use all features all the time, while the steps run one after the other.
type FeatureScript struct {
	Seed    uint64
	Members int
	Workers int
	Steps   []Step
}

// Step is a fault, or an action of an operator.
type Step struct {
	Kind StepKind
	Who  int // number of a member; other members that the step needs follow it
}

// StepKind tells what a Step does.
type StepKind string

// Kinds of steps.
const (
	CorrectClock  StepKind = "restart with a corrected clock"
	Partition     StepKind = "partition"
	SwapAddress   StepKind = "swap addresses with the other cluster while all members are dead"
	SwapWiped     StepKind = "lose the disk, and swap addresses with the other cluster"
	LoseWALBlocks StepKind = "lose blocks at the end of the WAL"
	DeclareLost   StepKind = "lose two members and their newest writes"
	Canary        StepKind = "try a new schema version and roll it back"
	RollOut       StepKind = "roll a new schema version out"
	JoinAndLeave  StepKind = "add a member and remove it"
	TryIndexes    StepKind = "try a program with other indexes and roll it back"
	RenameIndex   StepKind = "rename a unique index"
	MigrateIndex  StepKind = "roll out a schema version with other indexed values"
)

// NewFeatureScript draws the script of a seed.
func NewFeatureScript(seed uint64) *FeatureScript {
	r := rand.New(rand.NewPCG(seed, 4))
	s := &FeatureScript{Seed: seed, Members: pick(r, 3, 3, 5), Workers: 2 + r.IntN(3)}
	for range 1 + r.IntN(4) {
		kind := pick(r, CorrectClock, Partition, SwapAddress, SwapWiped, LoseWALBlocks, DeclareLost, DeclareLost,
			Canary, RollOut, JoinAndLeave)
		s.Steps = append(s.Steps, Step{kind, r.IntN(s.Members)})
	}
	if kind := pick(r, TryIndexes, RenameIndex, MigrateIndex, "", ""); kind != "" {
		s.Steps = append(s.Steps, Step{kind, r.IntN(s.Members)})
	}
	return s
}

// String describes the script for the report of a failure.
func (s *FeatureScript) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d members, %d workers\n", s.Seed, s.Members, s.Workers)
	for _, x := range s.Steps {
		fmt.Fprintf(&b, "  m%d: %s\n", x.Who, x.Kind)
	}
	return b.String()
}

// stepPause is the time for which the workers run undisturbed before and after each step.
const stepPause = 4 * time.Second

// RunFeatures carries out a script in a synctest bubble. It returns what was wrong, or "".
func RunFeatures(t testing.TB, s *FeatureScript, log hclog.Logger) string {
	f := newFleet(t, s, log)
	defer f.close()
	if !f.bootstrap() {
		return f.found.String()
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var wg, watcher sync.WaitGroup
	defer watcher.Wait()
	watching, stopWatching := context.WithCancel(context.Background())
	defer stopWatching()
	view := &citizenView{all: map[string]citizen{}}
	watcher.Go(func() { f.watchCitizens(watching, view) })
	if err := citizens[0].counter.Subscribe(ctx, f.client, "all"); err != nil {
		f.found.add("form", "the census cannot subscribe: %v", err)
	}
	var workers []*worker
	for i := range s.Workers {
		w := f.newWorker(i)
		defer w.close()
		workers = append(workers, w)
		wg.Go(func() { w.run(ctx) })
	}
	healthy := true
	for i := 0; i < len(s.Steps) && healthy; i++ {
		time.Sleep(stepPause)
		healthy = f.runStep(s.Steps[i])
	}
	time.Sleep(stepPause)
	stop()
	for _, x := range s.Steps { // what is due on a clock that was set back need not be waited for
		if x.Kind == CorrectClock {
			f.skipped.Add(int64(clockCorrection))
		}
	}
	wg.Wait()
	if healthy {
		for _, w := range workers {
			w.finish()
		}
		f.checkPurses()
		f.checkCitizens(view, workers)
	}
	return f.found.String()
}

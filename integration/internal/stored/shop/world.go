// Package shop is the application whose data is in the sets of package stored. Old sets have its
// types, methods and steps, so only add to them.
package shop

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/rpc"
)

// Delay is the time after which all TTLs, reminders, leases and timers of a set are due. It is much
// longer than it takes to write or to check a set, and less than the retention of outcomes.
const Delay = 6 * time.Hour

// Types returns all types of the application.
func Types() []actor.Registered {
	return []actor.Registered{Accounts, Journals, Sessions, Devices, Mills, Sales, AccountChanges,
		Visits, Rooms, Orders, Parcels, Packers, lock.Type, queue.Type, cron.Type}
}

// World is the dependency of all handlers, and stands for the services outside the cluster. While it
// is closed, some messages, events and steps cannot complete, so that a set has unfinished work.
type World struct {
	opened chan struct{}

	mu      sync.Mutex
	stepIDs map[string]string
}

// NewWorld returns a closed World.
func NewWorld() *World { return &World{opened: make(chan struct{}), stepIDs: map[string]string{}} }

func worldOf(ctx context.Context) *World { return actor.Dependency[*World](ctx) }

// Open lets all unfinished work continue.
func (w *World) Open() { close(w.opened) }

// StepIDs returns the IDs that the functions of steps have got, by names such as "charge ada".
func (w *World) StepIDs() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.stepIDs)
}

func (w *World) record(action, run, stepID string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stepIDs[action+" "+run] = stepID
}

// checkOpen returns an error, which makes a message wait, while the world is closed.
func (w *World) checkOpen() error {
	select {
	case <-w.opened:
		return nil
	default:
		return fmt.Errorf("the shop is closed: %w", rpc.ErrUnavailable)
	}
}

func (w *World) awaitOpen(ctx context.Context) error {
	select {
	case <-w.opened:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

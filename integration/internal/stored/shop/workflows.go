package shop

import (
	"context"
	"errors"
	"fmt"

	"chainmail/actor"
	"chainmail/workflow"
)

// Detour is the input of an order. It selects what the run does before it awaits its decision.
type Detour string

// The detours of an order.
const (
	Straight  Detour = "straight"
	ByStep    Detour = "step"     // a step that needs a slot of Packers, and waits for the World
	ByCall    Detour = "call"     // a call that waits for the World
	ByRetry   Detour = "retry"    // a step that fails until the World is open, and is retried after Delay
	ByTimer   Detour = "timer"    // a sleep for Delay
	ByChild   Detour = "child"    // a parcel, which awaits the signal Delivered
	ByRace    Detour = "race"     // the first of a parcel, the signal Delivered, and Delay
	ByUpdate  Detour = "update"   // the update Haggle
	ByBug     Detour = "bug"      // a panic, until the World is open
	ByNewRun  Detour = "continue" // ContinueAsNew, with Straight
	ByRefunds Detour = "refunds"  // none, but the refund waits for the World
)

// ErrRefused is the error of an order that was not approved.
var ErrRefused = errors.New("refused")

// The signals of orders and parcels, and the limit of the detour ByStep.
var (
	Approved  = workflow.NewSignal[bool]("approved")
	Delivered = workflow.NewSignal[string]("delivered")
	Haggle    = workflow.NewUpdate[int, int]("haggle") // answers with twice the offer
	Packers   = workflow.NewLimit("packers", 1)
)

// Orders pays 100 into the account with the ID of the run, and charges for that. Both are compensated
// unless the run is approved. Its output is the StepID of the charge, and the result of its detour.
var Orders = workflow.New("order", order, workflow.Options{
	Signals:   []workflow.AnySignal{Approved, Delivered, Haggle},
	UndoFuncs: []workflow.AnyUndoFunc{refund},
	Errors:    map[uint16]error{9: ErrRefused},
	Version:   2,
})

// Parcels awaits the signal Delivered, until its deadline.
var Parcels = workflow.New("parcel", func(ctx workflow.Context, item string) (string, error) {
	receiver, err := workflow.Await(ctx, "delivery", Delivered, 0)
	return item + " to " + receiver, err
}, workflow.Options{Signals: []workflow.AnySignal{Delivered}, Timeout: 2 * Delay})

type refundRequest struct {
	Run   string
	Waits bool
}

var refund = workflow.NewUndoFunc("refund", func(ctx context.Context, chargeID string, r refundRequest) error {
	worldOf(ctx).record("refund", r.Run, chargeID)
	if r.Waits {
		return worldOf(ctx).awaitOpen(ctx)
	}
	return nil
})

func order(ctx workflow.Context, detour Detour) (string, error) {
	if detour == ByNewRun {
		return "", workflow.ContinueAsNew(Straight)
	}
	id := workflow.ID(ctx)
	if _, err := workflow.Call(ctx, "pay", Deposit, id, 100, workflow.Undo(Deposit, id, -100)); err != nil {
		return "", err
	}
	_, err := workflow.Step(ctx, "charge", func(ctx context.Context) (actor.None, error) {
		worldOf(ctx).record("charge", id, workflow.StepID(ctx))
		return actor.None{}, nil
	}, refund.With(refundRequest{Run: id, Waits: detour == ByRefunds}))
	if err != nil {
		return "", err
	}
	result, err := takeDetour(ctx, detour)
	if err != nil {
		return "", err
	}
	isApproved, err := workflow.Await(ctx, "decision", Approved, 2*Delay)
	switch {
	case err != nil:
		return "", err
	case !isApproved:
		return "", ErrRefused
	}
	return workflow.StepIDOf(ctx, "charge") + " " + result, nil
}

func takeDetour(ctx workflow.Context, detour Detour) (string, error) {
	id := workflow.ID(ctx)
	switch detour {
	case ByStep:
		return workflow.Step(ctx, "pack", func(ctx context.Context) (string, error) {
			worldOf(ctx).record("pack", id, workflow.StepID(ctx))
			return "packed", worldOf(ctx).awaitOpen(ctx)
		}, Packers, workflow.Pivot{})
	case ByCall:
		lines, err := workflow.Call(ctx, "write", Write, id, LineThatWaits)
		return fmt.Sprint("line ", lines), err
	case ByRetry:
		return workflow.Step(ctx, "retry", func(ctx context.Context) (string, error) {
			return "retried", worldOf(ctx).checkOpen()
		}, workflow.Retry{FirstPause: Delay, MaxPause: Delay})
	case ByTimer:
		workflow.Sleep(ctx, "nap", Delay)
		return "rested", nil
	case ByChild:
		return workflow.Child(ctx, "parcel", Parcels, id, "pears")
	case ByRace:
		parcel := workflow.Go(ctx, func() (string, error) { return workflow.Child(ctx, "parcel", Parcels, id, "figs") })
		var by string
		winner := workflow.First(ctx, "race", parcel, workflow.After(Delay), Delivered.Into(&by))
		return fmt.Sprintf("case %d by %s", winner, by), nil
	case ByUpdate:
		offer, err := workflow.Await(ctx, "offer", Haggle, 0)
		if err != nil {
			return "", err
		}
		offer.Answer(2 * offer.Value)
		return fmt.Sprint("offer ", offer.Value), nil
	case ByBug:
		return workflow.Step(ctx, "bug", func(ctx context.Context) (string, error) {
			if err := worldOf(ctx).checkOpen(); err != nil {
				panic(err)
			}
			return "corrected", nil
		})
	}
	return "straight", nil
}

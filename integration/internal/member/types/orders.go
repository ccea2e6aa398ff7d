package types

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/workflow"
)

// OrderVersion is the version of the workflow order. Version 1 adds, removes and reorders steps.
var OrderVersion int

// Book is the state of a key of type book: the calls of the order with the same key, in the order of their effects.
type Book struct{ Text string }

var (
	books = actor.NewType("book", actor.Options[Book]{})
	enter = actor.Handle(books, "enter", func(_ context.Context, b *Book, text string) (actor.None, error) {
		b.Text += text
		return actor.None{}, nil
	})
)

// logged is a Step that writes its run, its name, its ID and the time to the member's log.
func logged(ctx workflow.Context, name string, blocks bool) error {
	run := workflow.ID(ctx)
	_, err := workflow.Step(ctx, name, func(ctx context.Context) (actor.None, error) {
		fmt.Fprintf(os.Stderr, "external %s %s %s %d\n", run, name, workflow.StepID(ctx), time.Now().UnixMilli())
		if blocks {
			<-ctx.Done()
		}
		return actor.None{}, ctx.Err()
	})
	return err
}

// An order enters "a" and "b". If its input is true, it then fails, and its compensations enter "B" and "A".
func order(ctx workflow.Context, fails bool) (none actor.None, err error) {
	steps := []string{"a", "old", "pay", "sleep", "b"}
	if workflow.Version(ctx) >= 1 {
		steps = []string{"new", "a", "sleep", "b", "pay"}
	}
	for i := 0; i < len(steps) && err == nil; i++ {
		switch name := steps[i]; name {
		case "a", "b":
			id := workflow.ID(ctx)
			_, err = workflow.Call(ctx, name, enter, id, name, workflow.Undo(enter, id, strings.ToUpper(name)))
		case "sleep":
			workflow.Sleep(ctx, name, time.Second)
		default:
			err = logged(ctx, name, false)
		}
	}
	if err == nil && fails {
		err = errors.New("as planned")
	}
	return none, err
}

// A stall never gets beyond its first step.
var stalls = workflow.New("stall", func(ctx workflow.Context, _ actor.None) (actor.None, error) {
	return actor.None{}, logged(ctx, "stall", true)
}, workflow.Options{})

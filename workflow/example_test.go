package workflow_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/workflow"
)

func Example() {
	confirmed := workflow.NewSignal[bool]("confirmed")
	signUp := workflow.New("sign-up", func(ctx workflow.Context, address string) (bool, error) {
		_, err := workflow.Step(ctx, "mail", func(context.Context) (int, error) { return fmt.Println("mail to", address) })
		if err != nil {
			return false, err
		}
		return workflow.Await(ctx, "confirmation", confirmed, 48*time.Hour)
	}, workflow.Options{Signals: []workflow.AnySignal{confirmed}})

	ctx := context.Background()
	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{signUp}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	if err := signUp.Start(ctx, node, "ada", "ada@example.com"); err != nil {
		log.Fatal(err)
	}
	if err := confirmed.Send(ctx, node, signUp, "ada", true); err != nil {
		log.Fatal(err)
	}
	fmt.Println(signUp.Result(ctx, node, "ada"))
	// Output:
	// mail to ada@example.com
	// true <nil>
}

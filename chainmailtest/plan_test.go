package chainmailtest_test

import (
	"fmt"
	"testing"

	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/virtualtime"
)

// A member whose log is behind still plans with what the last command has changed.
func TestPlanAfterCommand(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		for i := range c.Len() {
			log := c.Node(i).Coordinator()
			want := log.Placement().Version + 1
			if err := log.BeginFeed(t.Context(), "kv", fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
			plan, err := c.Node(i).Plan(t.Context(), coordinator.ChangeRequest{Remove: []string{"m0"}})
			if err != nil || plan.Version != want {
				t.Errorf("m%d plans for version %d, want %d: %v", i, plan.Version, want, err)
			}
			c.Settle()
		}
	})
}

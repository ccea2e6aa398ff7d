package inprocess

import (
	"fmt"
	"testing"

	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
)

// A plan reflects the last command that was sent through the member, even if its Raft log lags.
func TestPlanAfterCommand(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		for i := range c.Len() {
			log := coordinator.Of(c.Node(i))
			want := log.Placement().Version + 1
			if _, err := log.ControlDelivery(t.Context(), membership.DeliveryCommand{BeginSnapshot: fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
			plan, err := c.Node(i).Coordinator().Plan(t.Context(), admin.ChangeRequest{Remove: []string{"m0"}})
			if err != nil || plan.Version != want {
				t.Errorf("m%d plans for version %d, want %d: %v", i, plan.Version, want, err)
			}
			c.Settle()
		}
	})
}

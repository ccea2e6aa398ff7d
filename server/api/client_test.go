package api

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chainmail/rpc"
)

// A member that is cut off uses up most of an attempt. The endpoints after it get the rest, and time
// out. The next attempt must not begin at the same member again, whatever the number of endpoints.
func TestAttemptsBeginAtDifferentEndpoints(t *testing.T) {
	for n := 2; n <= 5; n++ {
		for tried := range n { // how many endpoints fail within an attempt
			var endpoints []string
			for i := range n {
				endpoints = append(endpoints, fmt.Sprint("http://m", i))
			}
			c := NewClient(endpoints, "", nil)
			var began []string
			err := c.withGrowingTimeout(t.Context(), time.Second, time.Hour, func(context.Context) error {
				if began = append(began, c.Endpoints()[0]); len(began) == 2 {
					return nil
				}
				for range tried {
					c.demote(c.Endpoints()[0])
				}
				return rpc.ErrUnavailable
			})
			if err != nil || began[0] == began[1] {
				t.Errorf("%d of %d endpoints fail: attempts begin at %v, %v", tried, n, began, err)
			}
		}
	}
}

package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/coordinator/membership"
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

// A restarted member answers with the placements of its Raft log while it replays them. The first
// lists only the first member, which may have left long ago.
func TestRefreshIgnoresOlderPlacement(t *testing.T) {
	var answer atomic.Pointer[membership.Placement]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(answer.Load())
	}))
	defer server.Close()
	here := server.Listener.Addr().String()
	c := NewClient([]string{here}, "", nil)
	defer c.Close()
	for _, step := range []struct {
		cluster  string
		revision uint64
		address  string
		want     string
	}{{"a", 70, here, here}, {"a", 2, "left:1", here}, {"b", 2, here, here}, {"b", 3, "moved:1", "moved:1"}} {
		answer.Store(&membership.Placement{ClusterID: step.cluster, Revision: step.revision,
			Members: []membership.Member{{ID: "m", HTTP: step.address}}})
		err := c.Refresh(t.Context())
		if got := c.Endpoints(); err != nil || !slices.Equal(got, []string{"http://" + step.want}) {
			t.Fatalf("after revision %d of cluster %s: endpoints %v, %v; want %s", step.revision, step.cluster, got, err, step.want)
		}
	}
}

package membership_test

import (
	"fmt"
	"testing"

	"chainmail/coordinator/membership"
)

// TestWatch begins and ends watches. Each new one needs a version of its own, so that owners that do
// not know it are refused.
func TestWatch(t *testing.T) {
	p := membership.Placement{ClusterID: "c", Revision: 7, Version: 3, ClusterVersion: 2}
	do := func(c membership.Watch, want membership.Code) {
		t.Helper()
		next, r := membership.Apply(p, membership.Command{Watch: &c})
		if r.Code != want {
			t.Errorf("%+v has the result %s %s, not %s", c, r.Code, r.Text, want)
		}
		p = next
	}
	do(membership.Watch{Type: "kv", Prefix: "user/"}, membership.CodeOK)
	do(membership.Watch{Type: "kv", Prefix: "user/a"}, membership.CodeUnchanged) // the first one has these keys
	do(membership.Watch{Type: "kv"}, membership.CodeOK)
	do(membership.Watch{Type: "@feed"}, membership.CodeInvalid)
	if p.Version != 5 || len(p.Watched) != 2 {
		t.Errorf("two watches lead to version %d and %+v", p.Version, p.Watched)
	}
	do(membership.Watch{End: p.Watched[0].ID}, membership.CodeOK)
	do(membership.Watch{End: 8}, membership.CodeUnchanged)
	if w, ok := p.FeedOf("kv", "user/a"); !ok || w.Prefix != "" || p.Version != 6 {
		t.Errorf("version %d has the feed %+v", p.Version, w)
	}
	for i := range membership.MaxWatched - 1 {
		do(membership.Watch{Type: "counter", Prefix: fmt.Sprint("k", i+10)}, membership.CodeOK)
	}
	do(membership.Watch{Type: "counter", Prefix: "one more"}, membership.CodeInvalid)
	p.ClusterVersion = 1
	do(membership.Watch{Type: "new"}, membership.CodeVersion)
}

// Each change of the delivery has a version of its own, and a repeated command changes nothing.
func TestControlDelivery(t *testing.T) {
	p := membership.Placement{ClusterID: "c", Version: 1, ClusterVersion: 2}
	commands := []membership.DeliveryCommand{{Pause: true}, {Resume: true}}
	for _, id := range "abcde" {
		commands = append(commands, membership.DeliveryCommand{BeginSnapshot: string(id)})
	}
	for _, c := range append(commands, membership.DeliveryCommand{EndSnapshot: "c"}) {
		want := p.Version + 1
		for range 2 {
			if p, _ = membership.Apply(p, membership.Command{Delivery: &c}); p.Version != want {
				t.Errorf("after %+v: got version %d, want %d", c, p.Version, want)
			}
		}
	}
	if got, want := fmt.Sprint(p.Delivery), "{false 3 [{b 5 0} {d 7 0} {e 8 0}]}"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

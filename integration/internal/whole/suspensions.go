package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"chainmail/actor/kv"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// suspendTime is how much time passes for all other machines while one is suspended.
const suspendTime = time.Minute

// drawSuspension adds the step Suspend to some scripts that have steps.
func (s *Script) drawSuspension() {
	r := rand.New(rand.NewPCG(s.Seed, 131)) // separate, so that the rest of the script stays
	if len(s.Steps) > 0 && s.Workers > 0 && s.clocksAgree() && r.IntN(3) > 0 {
		s.Steps = append(s.Steps, Step{Kind: Suspend, Who: r.IntN(s.Founders)})
	}
}

// suspend shows member i what a machine sees whose hypervisor stops all its clocks: its links are silent for a
// moment, and then the other clocks are ahead. It takes writes before it can have noticed that.
func (f *featureRun) suspend(i int) bool {
	w := injector{f.world}
	links := w.linksToRunning(memberID(i))
	for _, l := range links { // without a latency, a comparison of clocks would take no time
		w.delay(l.from, l.to, time.Millisecond)
		defer w.delay(l.from, l.to, 0)
	}
	keys := f.activateKeys(i)
	var writes sync.WaitGroup
	w.breakDuring(func() {
		time.Sleep(silenceDelay) // so that no comparison waits for it; much longer, and its connections would close
		w.allowForComparison(time.Since(w.began))
		w.suspended.Store(&i)
		time.Sleep(500 * time.Millisecond) // the cluster time follows the other clocks
		for k, key := range keys {
			writes.Go(func() {
				time.Sleep(time.Nanosecond + time.Duration(k)*500*time.Microsecond) // the links work again
				f.writeAfterSuspension(i, key)
			})
		}
	}, append(links, link{clientHost, memberID(i)}, link{memberID(i), clientHost})...)
	writes.Wait()
	w.allowForComparison(time.Since(w.began))
	w.suspended.Store(new(-1)) // NTP corrects its clock
	return true
}

// activateKeys writes some kv keys that member i owns, and returns them. Unlike that of a cold key, their next
// handler runs before the member has asked anybody.
func (f *featureRun) activateKeys(i int) (keys []string) {
	n := f.snapshot(i).node
	for k := 0; k < 100 && len(keys) < witnessesPerWrite; k++ {
		key := fmt.Sprint("suspended", k)
		if at, _ := n.Admin().Locate(kinds.KV, key); at.Owner != memberID(i) {
			continue
		}
		if _, err := n.KV().Put(context.Background(), key, nil); err == nil {
			keys = append(keys, key)
		}
	}
	return keys
}

// writeAfterSuspension puts a key through member i, whose clock is behind. Counted from that clock, the TTL has
// already ended. The put may succeed or fail, but the key must not expire.
func (f *featureRun) writeAfterSuspension(i int, key string) {
	ctx := context.Background()
	_, putErr := f.snapshot(i).node.KV().Put(ctx, key, nil, kv.WithTTL(suspendTime/2))
	time.Sleep(compareDelay)
	if _, _, err := f.client.KV().Get(ctx, key); errors.Is(err, rpc.ErrNotFound) {
		f.found.add("suspended", "kv/%s has expired early; m%d has put it after a suspension, and got %v", key, i, putErr)
	}
}

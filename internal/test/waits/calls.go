package waits

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"chainmail/actor/kv"
	"chainmail/chainmailtest"
)

const (
	hotKeys = 50
	// coldStride is a prime. So all cold keys are called in turn, but not in the order of their writes.
	coldStride = 2477
)

// key returns the name of a key. The first hotKeys are the hot ones.
func key(i int) string { return "k" + strconv.Itoa(i) }

type call struct {
	key                   string
	isWrite, isFromClient bool

	began time.Time
	took  time.Duration
	err   error
}

// startCalls makes calls at random times, without waiting for earlier ones. Four in five go to hot keys,
// half are writes, and half come from a Go client. stop ends that, and returns the finished calls.
func startCalls(c *chainmailtest.Cluster, s Setting, caller int, random *rand.Rand) (stop func() []*call) {
	member, client := kv.New(c.Node(caller)), kv.New(c.Client())
	value := make([]byte, s.ValueBytes)
	done := make(chan struct{})
	var calls []*call
	var wg sync.WaitGroup
	wg.Go(func() {
		for cold := 0; ; {
			select {
			case <-done:
				return
			case <-time.After(time.Duration(random.ExpFloat64() * float64(s.Gap))):
			}
			x := &call{key: key(random.IntN(hotKeys)), isWrite: random.IntN(2) == 0, isFromClient: random.IntN(2) == 0}
			if random.IntN(5) == 0 {
				x.key = key(hotKeys + cold*coldStride%s.ColdKeys)
				cold++
			}
			calls = append(calls, x)
			via := member
			if x.isFromClient {
				via = client
			}
			wg.Go(func() { x.run(via, value) })
		}
	})
	return func() []*call {
		close(done)
		wg.Wait()
		return calls
	}
}

func (x *call) run(via kv.Client, value []byte) {
	x.began = time.Now()
	if x.isWrite {
		_, x.err = via.Put(context.Background(), x.key, value)
	} else {
		_, _, x.err = via.Get(context.Background(), x.key)
	}
	x.took = time.Since(x.began)
}

package main

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/bench/load"
	"chainmail/rpc"
)

const (
	letterSize = 64
	posters    = 2048 // writes in flight while the keys are filled, so that many share a sync
)

// startSingle starts a cluster of one member on disk.
func startSingle(dir string) (*chainmail.Node, error) {
	n, err := chainmail.Start(context.Background(), settings("m1", dir))
	if err != nil {
		return nil, err
	}
	return n, bootstrapNodes(map[string]string{n.ID(): n.Addr()}, n)
}

// partFill writes the keys of partMillions.
func partFill(count int, dir string) error {
	go exitWithParent()
	n, err := startSingle(dir)
	if err != nil {
		return err
	}
	text := make([]byte, letterSize)
	err = inParallel(posters, count, func(i int) error {
		_, err := post.Ask(context.Background(), n, key(i), text)
		return err
	})
	return cmp.Or(err, n.Close())
}

// partMillions starts a member that has many keys on disk, and then looks for pauses.
func partMillions(count int, dir string) (values, error) {
	f, err := startChild("fill", strconv.Itoa(count), dir)
	if err != nil {
		return nil, err
	}
	if err := f.cmd.Wait(); err != nil {
		return nil, err
	}
	began := time.Now()
	n, err := startSingle(dir)
	if err != nil {
		return nil, err
	}
	ready := time.Since(began)
	seen, err := longestPause(n, count)
	return values{"ready": ready.Seconds(), "pause": ms(seen)}, cmp.Or(err, n.Admin().Crash())
}

// longestPause reads one key all the time, and returns the longest time that a read takes. Meanwhile
// other keys are written, and an operator looks at the member.
func longestPause(n *chainmail.Node, count int) (time.Duration, error) {
	ctx := context.Background()
	if _, err := n.KV().Put(ctx, "probe", nil); err != nil {
		return 0, err
	}
	text := make([]byte, letterSize)
	posts := load.StartSteady(5*time.Millisecond, func(i int) error {
		_, err := post.Ask(ctx, n, key(i*7919%count), text) // a prime, so that the keys are spread
		return err
	})
	reads := load.StartSteady(time.Millisecond, func(int) error {
		_, _, err := n.KV().Get(ctx, "probe", rpc.ReadLocal())
		return err
	})
	for end := time.Now().Add(askFor); time.Now().Before(end); time.Sleep(askFor / 10) {
		n.Admin().Members(ctx)
		if _, err := n.List(ctx, admin.ListQuery{Type: letters.Name(), Member: n.ID(), Limit: 100}); err != nil {
			return 0, err
		}
	}
	posts.Stop()
	reads.Stop()
	if _, err := posts.Take(); err != nil {
		return 0, err
	}
	seen, err := reads.Take()
	return seen.Longest(), err
}

package main

import (
	"cmp"
	"context"
	"io"
	"math/rand/v2"

	"chainmail/actor"
	"chainmail/bench/load"
)

// partAsk queries an actor of a member. The caller's process is m1.
func partAsk(owner string) (values, error) {
	c, keys, err := startClusterWithKeys("", "sum", owner, 1)
	if err != nil {
		return nil, err
	}
	ctx := context.Background()
	if _, err := add.Ask(ctx, c, keys[0], 1); err != nil {
		return nil, err
	}
	stop, err := c.profile()
	if err != nil {
		return nil, err
	}
	res, err := load.Closed(1, warmUp, window, func(int, *rand.Rand) error { _, err := get.Ask(ctx, c, keys[0], actor.None{}); return err })
	return values{"p50": us(res.P50)}, cmp.Or(err, stop(), c.stop())
}

// pingSize is the size of the messages of partPing.
const pingSize = 64

// partPing sends messages over TCP to another process, which sends them back.
func partPing() (values, error) {
	p, c, err := dialChild("echo")
	if err != nil {
		return nil, err
	}
	b := make([]byte, pingSize)
	res, err := load.Closed(1, warmUp, window, func(int, *rand.Rand) error {
		if _, err := c.Write(b); err != nil {
			return err
		}
		_, err := io.ReadFull(c, b)
		return err
	})
	return values{"p50": us(res.P50)}, cmp.Or(err, c.Close(), p.stop())
}

// partEcho is the other process of partPing. It prints its address.
func partEcho() error {
	c, err := acceptOne()
	if err != nil {
		return err
	}
	b := make([]byte, pingSize)
	for {
		if _, err := io.ReadFull(c, b); err != nil {
			return nil // the parent has closed the connection
		}
		if _, err := c.Write(b); err != nil {
			return err
		}
	}
}

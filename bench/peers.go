package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"chainmail/bench/load"
)

// peers are the other systems that have a program in a module of their own, by its directory.
var peers = []string{"dbos", "etcd", "nats", "restate"}

// buildPeer builds the program for a peer in dir, with the tools of its module. That takes minutes, but only the first time.
func buildPeer(name, dir string) error {
	if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
		return nil
	}
	c := exec.Command("go", "build", "-o", dir, ".", "tool")
	c.Dir = name
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("build the program that measures %s: %w: %s", name, err, out)
	}
	return nil
}

// partPeer runs the program of a peer, which is in the directory above dir. workload selects among its
// measurements, if it has several.
func partPeer(name string, inFlight int, dir, workload string) (values, error) {
	c, err := startProgram(filepath.Join(filepath.Dir(dir), name))
	if err != nil {
		return nil, err
	}
	var res load.Result
	err = c.ask(struct {
		Dir, Workload             string
		InFlight, ValueSize, Keys int
		WarmUp, Window            time.Duration
	}{dir, workload, inFlight, valueSize, manyKeys, warmUp, window}, &res)
	if err := cmp.Or(c.stop(), err); err != nil {
		return nil, err
	}
	return values{"rate": res.Rate, "p50": us(res.P50), "p99": us(res.P99)}, nil
}

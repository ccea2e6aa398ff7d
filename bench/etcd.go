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

// buildEtcd builds the program for etcd. That takes minutes, but only the first time.
func buildEtcd(dir string) error {
	if _, err := os.Stat(etcdProgram(dir)); err == nil {
		return nil
	}
	c := exec.Command("go", "build", "-o", etcdProgram(dir), ".")
	c.Dir = "etcd"
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("build etcd, which durable rows are compared with: %w: %s", err, out)
	}
	return nil
}

func etcdProgram(dir string) string { return filepath.Join(dir, "etcd") }

// partEtcd measures durable writes of etcd. The directory of the program is the one above dir.
func partEtcd(inFlight int, dir string) (values, error) {
	c, err := startProgram(etcdProgram(filepath.Dir(dir)))
	if err != nil {
		return nil, err
	}
	var res load.Result
	err = c.ask(struct {
		Dir                       string
		InFlight, ValueSize, Keys int
		WarmUp, Window            time.Duration
	}{dir, inFlight, valueSize, manyKeys, warmUp, window}, &res)
	if err := cmp.Or(c.stop(), err); err != nil {
		return nil, err
	}
	return values{"rate": res.Rate, "p50": us(res.P50), "p99": us(res.P99)}, nil
}

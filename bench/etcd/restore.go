package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"chainmail/bench/load"
)

// measureRestore saves a snapshot, and prints the processor time of a new cluster from it: that of etcdutl, and of
// the servers until each answers.
func measureRestore() error {
	var s settings
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return err
	}
	go exitWithParent()
	file := filepath.Join(s.Dir, "snapshot")
	if err := saveSnapshot(s, file); err != nil {
		return err
	}
	before := timeOfChildren()
	c, err := startCluster(filepath.Join(s.Dir, "new"), file, 0)
	if err != nil {
		return err
	}
	for _, endpoint := range c.endpoints {
		client, err := dial(endpoint)
		if err != nil {
			return err
		}
		c.clients = append(c.clients[:0], client)
		if err := cmp.Or(c.Get(load.Key(s.Keys-1)), client.Close()); err != nil {
			return err
		}
	}
	c.stop()
	return json.NewEncoder(os.Stdout).Encode(timeOfChildren() - before)
}

func saveSnapshot(s settings, file string) error {
	c, err := startCluster(s.Dir, "", 1)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := c.fill(s.Keys, s.ValueSize); err != nil {
		return err
	}
	snapshot, err := c.clients[0].SnapshotWithVersion(context.Background())
	if err != nil {
		return err
	}
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, snapshot.Snapshot)
	return cmp.Or(err, f.Close())
}

// restore makes the data directory of a server. The bench builds etcdutl beside this program.
func restore(snapshot string, identity []string) error {
	etcdutl := filepath.Join(filepath.Dir(os.Args[0]), "etcdutl")
	if out, err := exec.Command(etcdutl, append([]string{"snapshot", "restore", snapshot}, identity...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("etcdutl: %w: %s", err, out)
	}
	return nil
}

// timeOfChildren returns the processor time of the child processes that have ended.
func timeOfChildren() time.Duration {
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_CHILDREN, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

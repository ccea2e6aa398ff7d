// Command etcd measures three servers of etcd on one disk. It is a module of its own, because etcd
// takes minutes to compile.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
	"go.uber.org/zap"

	"chainmail/bench/load"
)

const (
	waitTimeout = time.Minute // for the start of the servers
	maxConn     = 8           // connections of the callers; more callers share them
)

// settings come from the bench, so that all programs are measured in the same way.
type settings struct {
	Dir                       string
	InFlight, ValueSize, Keys int
	WarmUp, Window            time.Duration
}

func main() {
	if len(os.Args) > 1 {
		go exitWithParent()
		etcdmain.Main(os.Args)
		return
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "etcd:", err)
		os.Exit(1)
	}
}

// exitWithParent ends this process when the parent closes its input or dies.
func exitWithParent() {
	io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}

func run() error {
	var s settings
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return err
	}
	go exitWithParent()
	endpoints, stop, err := startServers(s.Dir)
	if err != nil {
		return err
	}
	defer stop()
	leader, err := leaderOf(endpoints)
	if err != nil {
		return err
	}
	clients := make([]*clientv3.Client, min(s.InFlight, maxConn))
	for i := range clients {
		cfg := clientv3.Config{Endpoints: []string{leader}, DialTimeout: waitTimeout, Logger: zap.NewNop()}
		clients[i], err = clientv3.New(cfg)
		if err != nil {
			return err
		}
		defer clients[i].Close()
	}
	value := string(make([]byte, s.ValueSize))
	res, err := load.Closed(s.InFlight, s.WarmUp, s.Window, func(worker int, r *rand.Rand) error {
		_, err := clients[worker%len(clients)].Put(context.Background(), fmt.Sprintf("key%09d", r.IntN(s.Keys)), value)
		return err
	})
	if err != nil {
		return err
	}
	// The bench ends this process when it has the result. Servers that ran longer would count as
	// other processes that have disturbed the round.
	stop()
	return json.NewEncoder(os.Stdout).Encode(res)
}

// startServers starts three servers as processes of this program. It returns the addresses for
// clients.
func startServers(dir string) (endpoints []string, stop func(), err error) {
	const servers = 3
	ports, err := freePorts(2 * servers)
	if err != nil {
		return nil, nil, err
	}
	var peers, all []string
	for i := range servers {
		endpoints = append(endpoints, "http://127.0.0.1:"+strconv.Itoa(ports[i]))
		peers = append(peers, "http://127.0.0.1:"+strconv.Itoa(ports[servers+i]))
		all = append(all, fmt.Sprintf("e%d=%s", i, peers[i]))
	}
	var ends []func()
	stop = func() {
		for _, end := range ends {
			end()
		}
	}
	for i := range servers {
		c := exec.Command("/proc/self/exe", "--name", fmt.Sprint("e", i), "--data-dir", filepath.Join(dir, fmt.Sprint("e", i)),
			"--listen-client-urls", endpoints[i], "--advertise-client-urls", endpoints[i],
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--initial-cluster", strings.Join(all, ","), "--log-level", "error")
		c.Stderr = os.Stderr
		if _, err := c.StdinPipe(); err != nil {
			return nil, nil, err
		}
		if err := c.Start(); err != nil {
			return nil, nil, err
		}
		ends = append(ends, func() { c.Process.Kill(); c.Wait() })
	}
	return endpoints, stop, nil
}

func freePorts(count int) (ports []int, err error) {
	for range count {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() // after all ports are known, so that they differ
		ports = append(ports, l.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}

// leaderOf waits until the servers have a leader, and returns its address.
func leaderOf(endpoints []string) (string, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: waitTimeout, Logger: zap.NewNop()})
	if err != nil {
		return "", err
	}
	defer c.Close()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for _, e := range endpoints {
			ctx, done := context.WithTimeout(context.Background(), time.Second)
			s, err := c.Status(ctx, e)
			done()
			if err == nil && s.Leader != 0 && s.Leader == s.Header.MemberId {
				return e, nil
			}
		}
	}
	return "", fmt.Errorf("no leader within %s", waitTimeout)
}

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
	var err error
	switch {
	case len(os.Args) == 1:
		err = run()
	case len(os.Args) == 5 && os.Args[1] == "turns":
		err = serveTurns(os.Args[2], os.Args[3], os.Args[4])
	case len(os.Args) == 2 && os.Args[1] == "restore":
		err = measureRestore()
	default:
		go exitWithParent()
		etcdmain.Main(os.Args)
	}
	if err != nil {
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
	c, err := startCluster(s.Dir, "", min(s.InFlight, maxConn))
	if err != nil {
		return err
	}
	value := make([]byte, s.ValueSize)
	res, err := load.Closed(s.InFlight, s.WarmUp, s.Window, func(_ int, r *rand.Rand) error {
		return c.Put(load.Key(r.IntN(s.Keys)), value)
	})
	// The bench ends this process when it has the result. Servers that ran longer would count as
	// other processes that have disturbed the round.
	c.stop()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(res)
}

// cluster is three servers, and clients of their leader. The servers end with this process.
type cluster struct {
	servers   []*exec.Cmd
	endpoints []string // their URLs for clients
	leader    string   // one of these
	clients   []*clientv3.Client
}

// startCluster starts a cluster in dir. It is empty, unless snapshot names a file.
func startCluster(dir, snapshot string, connections int) (c *cluster, err error) {
	c = new(cluster)
	c.endpoints, err = c.startServers(dir, snapshot)
	if err != nil {
		return nil, err
	}
	c.leader, err = leaderOf(c.endpoints)
	if err != nil {
		return nil, err
	}
	for range connections {
		client, err := dial(c.leader)
		if err != nil {
			return nil, err
		}
		c.clients = append(c.clients, client)
	}
	return c, nil
}

func dial(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: waitTimeout, Logger: zap.NewNop()})
}

func (c *cluster) stop() {
	for _, client := range c.clients {
		client.Close()
	}
	for _, server := range c.servers {
		server.Process.Kill()
		server.Wait()
	}
}

// startServers starts three servers as processes of this program. It returns the addresses for
// clients.
func (c *cluster) startServers(dir, snapshot string) (endpoints []string, err error) {
	const servers = 3
	ports, err := freePorts(2 * servers)
	if err != nil {
		return nil, err
	}
	var peers, all []string
	for i := range servers {
		endpoints = append(endpoints, "http://127.0.0.1:"+strconv.Itoa(ports[i]))
		peers = append(peers, "http://127.0.0.1:"+strconv.Itoa(ports[servers+i]))
		all = append(all, fmt.Sprintf("e%d=%s", i, peers[i]))
	}
	for i := range servers {
		identity := []string{"--name", fmt.Sprint("e", i), "--data-dir", filepath.Join(dir, fmt.Sprint("e", i)),
			"--initial-advertise-peer-urls", peers[i], "--initial-cluster", strings.Join(all, ",")}
		if snapshot != "" {
			if err := restore(snapshot, identity); err != nil {
				return nil, err
			}
		}
		server := exec.Command("/proc/self/exe", append(identity, "--listen-client-urls", endpoints[i],
			"--advertise-client-urls", endpoints[i], "--listen-peer-urls", peers[i], "--log-level", "error")...)
		server.Stderr = os.Stderr
		if _, err := server.StdinPipe(); err != nil {
			return nil, err
		}
		if err := server.Start(); err != nil {
			return nil, err
		}
		c.servers = append(c.servers, server)
	}
	return endpoints, nil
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
	c, err := dial(endpoints...)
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

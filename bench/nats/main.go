// Command nats measures a stream of NATS JetStream with three replicas on one disk. It is a module of its own, so
// that the bench does not depend on NATS.
//
// The servers have sync_interval always, with which each syncs its Raft log before it acknowledges a write. The
// default would sync every 2 minutes. All else favours NATS: the client is connected to the stream's leader, the
// consumer is there too and acknowledges nothing, and messages have no ID for deduplication.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"chainmail/bench/load"
	"chainmail/internal/process"
)

const (
	waitTimeout = time.Minute // for the start of the servers
	replicas    = 3
	streamName  = "lines"
	// manySubjects is the number of subjects in the workload many. One stream has them all, so their writes share syncs.
	manySubjects = 1000
)

// settings come from the bench, so that all programs are measured in the same way.
type settings struct {
	Dir, Workload       string // many, one or delay
	InFlight, ValueSize int
	WarmUp, Window      time.Duration
}

func main() {
	if err := measure(); err != nil {
		fmt.Fprintln(os.Stderr, "nats:", err)
		os.Exit(1)
	}
}

func measure() error {
	var s settings
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return err
	}
	urls, stop, err := startServers(s.Dir)
	if err != nil {
		return err
	}
	defer stop()
	go func() { // the parent closes the input, or dies
		io.Copy(io.Discard, os.Stdin)
		stop()
		os.Exit(0)
	}()
	var js jetstream.JetStream
	var leader string
	if err := retry(func(ctx context.Context) (err error) {
		js, leader, err = createStream(ctx, urls)
		return err
	}); err != nil {
		return err
	}
	subjects := []string{streamName + ".0"}
	for s.Workload == "many" && len(subjects) < manySubjects {
		subjects = append(subjects, fmt.Sprint(streamName, ".", len(subjects)))
	}
	got := make(chan struct{}, 1)
	if s.Workload == "delay" {
		if err := retry(func(ctx context.Context) error { return follow(ctx, js, leader, got) }); err != nil {
			return err
		}
	}
	value := make([]byte, s.ValueSize)
	res, err := load.Closed(s.InFlight, s.WarmUp, s.Window, func(_ int, r *rand.Rand) error {
		_, err := js.Publish(context.Background(), subjects[r.IntN(len(subjects))], value)
		if err == nil && s.Workload == "delay" {
			<-got
		}
		return err
	})
	if err != nil {
		return err
	}
	stop() // servers that ran longer would count as other processes that have disturbed the round
	return json.NewEncoder(os.Stdout).Encode(res)
}

// retry calls f until it succeeds, or for waitTimeout.
func retry(f func(context.Context) error) error {
	for end := time.Now().Add(waitTimeout); ; time.Sleep(100 * time.Millisecond) {
		ctx, done := context.WithTimeout(context.Background(), 2*time.Second)
		err := f(ctx)
		done()
		if err == nil || time.Now().After(end) {
			return err
		}
	}
}

// startServers starts the servers, and returns their URLs by their names.
func startServers(dir string) (urls map[string]string, stop func(), _ error) {
	// The server is a tool of this module, because the gate's linter would compile an import.
	program := filepath.Join(filepath.Dir(os.Args[0]), "nats-server")
	addrs, err := process.Addresses(2 * replicas)
	if err != nil {
		return nil, nil, err
	}
	var servers []*exec.Cmd
	urls = map[string]string{}
	for i := range replicas {
		name := fmt.Sprint("n", i)
		urls[name] = "nats://" + addrs[i]
		file := filepath.Join(dir, name+".conf")
		config := fmt.Sprintf("server_name: %s\nlisten: %q\njetstream { store_dir: %q, sync_interval: always }\n"+
			"cluster { name: bench, listen: %q, routes: [\"nats://%s\"] }\n",
			name, addrs[i], filepath.Join(dir, name), addrs[replicas+i], strings.Join(addrs[replicas:], `", "nats://`))
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			return nil, nil, err
		}
		c := exec.Command(program, "--config", file, "--log", file+".log")
		c.Stderr = os.Stderr
		if err := c.Start(); err != nil {
			return nil, nil, err
		}
		servers = append(servers, c)
	}
	return urls, sync.OnceFunc(func() {
		for _, c := range servers {
			c.Process.Kill()
			c.Wait()
		}
	}), nil
}

func connect(url string) (jetstream.JetStream, error) {
	c, err := nats.Connect(url)
	if err != nil {
		return nil, err
	}
	return jetstream.New(c)
}

// createStream creates the stream, and returns a connection to its leader.
func createStream(ctx context.Context, urls map[string]string) (_ jetstream.JetStream, leader string, _ error) {
	js, err := connect(urls["n0"])
	if err != nil {
		return nil, "", err
	}
	defer js.Conn().Close()
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{streamName + ".*"},
		Replicas: replicas, Storage: jetstream.FileStorage})
	if err != nil {
		return nil, "", err
	}
	c := stream.CachedInfo().Cluster
	if c == nil || c.Leader == "" || len(c.Replicas) != replicas-1 {
		return nil, "", fmt.Errorf("the stream has the replicas %+v", c)
	}
	js, err = connect(urls[c.Leader])
	return js, c.Leader, err
}

// follow starts a consumer that sends to got for each message. It fails unless NATS has placed it on the leader.
func follow(ctx context.Context, js jetstream.JetStream, leader string, got chan<- struct{}) error {
	c, err := js.CreateConsumer(ctx, streamName,
		jetstream.ConsumerConfig{AckPolicy: jetstream.AckNonePolicy, Replicas: 1, MemoryStorage: true})
	if err != nil {
		return err
	}
	if info := c.CachedInfo(); info.Cluster.Leader != leader {
		return errors.Join(fmt.Errorf("the consumer is on %s, want %s", info.Cluster.Leader, leader),
			js.DeleteConsumer(ctx, streamName, info.Name))
	}
	_, err = c.Consume(func(jetstream.Msg) { got <- struct{}{} })
	return err
}

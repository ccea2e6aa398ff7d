package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path"
	"syscall"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/server"
	"chainmail/server/httpapi"
)

// runCommandLine does what the program cluster does with the given arguments.
func runCommandLine(p server.Program, args ...string) error {
	os.Args = append([]string{"cluster"}, args...)
	if code := server.Run(p); code != 0 {
		return fmt.Errorf("cluster %s has exit code %d", args[0], code)
	}
	return nil
}

// partCommand runs a command of the program cluster. It writes a CPU profile unless profile is "".
func partCommand(profile string, args []string) error {
	go exitWithParent()
	if profile == "" {
		return runCommandLine(server.Program{}, args...)
	}
	stop, err := startProfile(profile)
	if err != nil {
		return err
	}
	return cmp.Or(runCommandLine(server.Program{}, args...), stop())
}

// agentRequest is a message to partAgent, which answers each with its usage.
type agentRequest struct {
	StartProfile string // the name of the profile
	StopProfile  bool
	Stop         bool // the member stops as on SIGTERM; the answer follows that
}

// usage is what a member has used since its start, and what it stores now.
type usage struct {
	Processor                            time.Duration
	RecordsRead, WrittenBytes, WireBytes float64
	Copies                               float64
}

// partAgent runs "cluster agent", and answers the parent's requests. The process outlives a member
// that leaves, so that all work of that member can be counted.
func partAgent(config string, types []actor.Registered) error {
	started := make(chan *chainmail.Node, 1)
	ended := make(chan struct{})
	setup := func(_ context.Context, n *chainmail.Node, mux *http.ServeMux) error {
		mux.Handle("GET "+linesPath+"{key}", httpapi.Log(n, lines))
		started <- n
		return nil
	}
	go func() {
		defer close(ended)
		if err := runCommandLine(server.Program{Types: types, Setup: setup}, "agent", "--config", config); err != nil {
			exit(err)
		}
	}()
	n := <-started
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var stopProfile func() error
	for {
		var q agentRequest
		if in.Decode(&q) != nil {
			return nil // the parent has closed the input, or is gone
		}
		var err error
		switch {
		case q.StartProfile != "":
			stopProfile, err = startProfile(q.StartProfile)
		case q.StopProfile:
			err = stopProfile()
		case q.Stop:
			err = syscall.Kill(os.Getpid(), syscall.SIGTERM)
			<-ended
		}
		if err != nil {
			return err
		}
		if err := out.Encode(usageOf(n)); err != nil {
			return err
		}
	}
}

func usageOf(n *chainmail.Node) usage {
	sums := values{}
	for _, m := range n.Admin().Metrics() {
		sums[path.Join(m.Name, m.Labels["lane"], m.Labels["direction"])] += m.Value
	}
	return usage{
		Processor:    ownProcessorTime(),
		RecordsRead:  sums["chainmail_store_read_records_total"],
		WrittenBytes: sums["chainmail_store_written_bytes_total"],
		WireBytes:    sums["chainmail_transport_bytes_total/bulk/out"],
		Copies:       sums["chainmail_copies"],
	}
}

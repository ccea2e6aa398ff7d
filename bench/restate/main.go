// Command restate measures one Restate node for the bench: sends between virtual objects, or workflows of three
// steps. It reads its settings from its input as JSON, and prints a load.Result.
//
// It needs restate-server in PATH. Restate's makers publish that as the npm package @restatedev/restate-server.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	restate "github.com/restatedev/sdk-go"
	"github.com/restatedev/sdk-go/server"

	"chainmail/bench/load"
)

const (
	ingressAddr = "127.0.0.1:24300"
	adminAddr   = "127.0.0.1:24301"
	nodeAddr    = "127.0.0.1:24302"
	serviceAddr = "127.0.0.1:24303"
)

var settings struct {
	Dir, Workload  string
	InFlight, Keys int
	WarmUp, Window time.Duration
}

var hops atomic.Int64

// hop changes its object, and sends to another one. A replay must choose the same, so the choice depends
// only on seed.
func hop(ctx restate.ObjectContext, seed uint32) (restate.Void, error) {
	n, err := restate.Get[int](ctx, "n")
	if err == nil {
		restate.Set(ctx, "n", n+1)
		r := rand.New(rand.NewPCG(uint64(seed), uint64(n)))
		restate.ObjectSend(ctx, "Relay", fmt.Sprint(r.IntN(settings.Keys)), "hop").Send(r.Uint32())
		hops.Add(1)
	}
	return restate.Void{}, err
}

func threeSteps(ctx restate.WorkflowContext, n int) (_ int, err error) {
	for i := 0; i < 3 && err == nil; i++ {
		n, err = restate.Run(ctx, func(restate.RunContext) (int, error) { return n + 1, nil })
	}
	return n, err
}

func main() {
	if err := run(); err != nil {
		log.Fatal("restate: ", err)
	}
}

func run() error {
	if err := json.NewDecoder(os.Stdin).Decode(&settings); err != nil {
		return err
	}
	config := filepath.Join(settings.Dir, "restate.toml")
	text := fmt.Sprintf("base-dir = %q\nbind-address = %q\nadvertised-address = %q\nlisten-mode = 'tcp'\ndisable-telemetry = true\n"+
		"[ingress]\nbind-address = %q\n[admin]\nbind-address = %q\n", settings.Dir, nodeAddr, "http://"+nodeAddr, ingressAddr, adminAddr)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return err
	}
	node := exec.Command("restate-server", "--config-file", config)
	if err := node.Start(); err != nil {
		return fmt.Errorf("%w; install it with: npm install --global @restatedev/restate-server", err)
	}
	defer node.Wait() // so that its processor time counts as that of this program
	defer node.Process.Kill()
	relay := restate.NewObject("Relay").Handler("hop", restate.NewObjectHandler(hop))
	flow := restate.NewWorkflow("Three").Handler("run", restate.NewWorkflowHandler(threeSteps))
	go server.NewRestate().WithLogger(slog.DiscardHandler, true).Bind(relay).Bind(flow).Start(context.Background(), serviceAddr)
	if err := post(adminAddr+"/deployments", fmt.Sprintf(`{"uri": "http://%s"}`, serviceAddr)); err != nil {
		return err
	}
	measure := measureSends
	if settings.Workload == "workflow" {
		measure = measureWorkflows
	}
	result, err := measure()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

func measureSends() (r load.Result, err error) {
	for i := 0; i < settings.InFlight && err == nil; i++ {
		err = post(fmt.Sprintf("%s/Relay/%d/hop/send", ingressAddr, i), fmt.Sprint(i))
	}
	time.Sleep(10 * settings.WarmUp) // its partitions start one after the other
	before := hops.Load()
	time.Sleep(3 * settings.Window)
	r.Rate = float64(hops.Load()-before) / (3 * settings.Window).Seconds()
	return r, err
}

func measureWorkflows() (load.Result, error) {
	run := func(int, *rand.Rand) error {
		return post(fmt.Sprintf("%s/Three/%d/run", ingressAddr, rand.Uint64()), "1")
	}
	for range 200 { // until all its partitions have started
		if err := run(0, nil); err != nil {
			return load.Result{}, err
		}
	}
	return load.Closed(settings.InFlight, 3*settings.WarmUp, 3*settings.Window, run)
}

var web = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1024}}

// post repeats a request until it succeeds, for up to two minutes.
func post(target, body string) (err error) {
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		var r *http.Response
		if r, err = web.Post("http://"+target, "application/json", strings.NewReader(body)); err != nil {
			continue
		}
		io.Copy(io.Discard, r.Body) // so that the connection is used again
		r.Body.Close()
		if r.StatusCode < 300 {
			return nil
		}
		err = fmt.Errorf("POST %s: %s", target, r.Status)
	}
	return err
}

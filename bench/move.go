package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/bench/load"
)

// change is a change of members that is measured.
type change struct {
	name        string
	add, remove []string
}

// changes are the sequences of changes that partChange can measure.
var changes = map[string][]change{
	"replace": {{name: "replace", add: []string{"m4"}, remove: []string{"m3"}}},
	"resize":  {{name: "grow", add: []string{"m4", "m5", "m6"}}, {name: "shrink", remove: []string{"m4", "m5", "m6"}}},
}

// command returns the arguments of "cluster change" with the given verb.
func (c change) command(verb string, flags ...string) []string {
	args := append([]string{"change", verb}, flags...)
	for _, id := range c.add {
		args = append(args, "--add", id)
	}
	for _, id := range c.remove {
		args = append(args, "--remove", id)
	}
	return args
}

// partChange measures a sequence of changes. The names of its values begin with that of the change.
func partChange(keys int, dir, sequence string, callsPerSecond int, build string) (values, error) {
	a, err := startLoadedAgents(keys, dir, build)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if err := a.add(changes[sequence][0].add...); err != nil {
		return nil, err
	}
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	all := values{}
	for _, c := range changes[sequence] {
		v, err := a.measureChange(c, keys, callsPerSecond)
		if err != nil {
			return nil, err
		}
		for name, x := range v {
			all[c.name+"/"+name] = x
		}
	}
	return all, nil
}

func (a *agents) measureChange(c change, keys, callsPerSecond int) (values, error) {
	v := values{}
	stopCalls := func() {}
	if callsPerSecond > 0 {
		stopCalls = a.startCalls(keys, callsPerSecond, v)
	}
	out, err := a.runAt("m1", c.command("plan", "--format", "json")...)
	var plan struct{ Estimate admin.PlanEstimate }
	if err := cmp.Or(err, json.Unmarshal(out, &plan)); err != nil {
		return nil, err
	}
	v["planned"] = plan.Estimate.Duration.Seconds()
	if callsPerSecond > 0 {
		v["planned"] = plan.Estimate.BusyDuration.Seconds()
	}
	used, err := a.measure(c.name, func() error {
		defer stopCalls()
		began := time.Now()
		err := a.apply(c)
		v["took"] = time.Since(began).Seconds()
		return err
	})
	if err != nil {
		return nil, err
	}
	if a.baseline == "" {
		movedBytes := used.Copies * float64(len(key(0))+largeValueSize)
		v["reads"] = used.RecordsRead / used.Copies
		v["written"] = used.WrittenBytes / movedBytes
		v["wire"] = used.WireBytes / movedBytes
		v["processor"] = us(used.Processor) / used.Copies
		v["rate"] = used.Copies / v["took"]
	}
	return v, a.checkCopies(keys)
}

// apply makes a change, and waits until the removed members have handed their copies over.
func (a *agents) apply(c change) error {
	if err := a.run(c.command("apply", "--yes")...); err != nil {
		return err
	}
	isRemoved := func(m memberStatus) bool { return slices.Contains(c.remove, m.ID) }
	for ; ; time.Sleep(pollInterval) {
		if members, err := a.members(); err != nil || !slices.ContainsFunc(members, isRemoved) {
			return err
		}
	}
}

// startCalls starts reads and writes of cold keys, and measures their latency for a while. stop
// ends them, and adds their numbers to v.
func (a *agents) startCalls(keys, perSecond int, v values) (stop func()) {
	progress("%d calls a second", perSecond)
	var made, succeeded atomic.Int64
	calls := load.StartSteady(time.Second/time.Duration(perSecond), func(i int) error {
		made.Add(1)
		call := a.get
		if i%2 == 0 {
			call = a.put
		}
		err := call(founders[i/2%2], key(int(a.calls.Add(1))*stride%keys))
		if err == nil {
			succeeded.Add(1)
		}
		return err
	})
	time.Sleep(warmUp)
	calls.Take()
	time.Sleep(2 * window)
	before, _ := calls.Take() // the next Take also returns the error
	return func() {
		calls.Stop()
		meanwhile, err := calls.Take()
		if err != nil {
			progress("%d CALLS HAVE FAILED, the first with: %v", made.Load()-succeeded.Load(), err)
		}
		v["before"] = ms(before.Quantile(0.99))
		v["p99"] = ms(meanwhile.Quantile(0.99))
		v["longest"] = ms(meanwhile.Longest())
		v["made"] = float64(made.Load())
		v["succeeded"] = float64(succeeded.Load())
	}
}

// httpCaller makes the calls. api.Client would hide failures by its retries.
// Calls that wait for one of its connections count as slow. A member with 128 MiB accepts 256
// connections, and the commands and the reads of metrics need some of them.
var httpCaller = &http.Client{Timeout: waitTimeout,
	Transport: &http.Transport{MaxConnsPerHost: 240, MaxIdleConnsPerHost: 240}}

func (a *agents) keyURL(member, key string) string {
	return "http://" + a.configs[member].HTTP + "/v1/actors/kv/" + key
}

func (a *agents) get(member, key string) error {
	_, err := readResponse(httpCaller.Get(a.keyURL(member, key) + "/get"))
	return err
}

func (a *agents) put(member, key string) error {
	body := fmt.Appendf(nil, `{"value_base64":"%s"}`, base64.StdEncoding.EncodeToString(randomValue()))
	_, err := readResponse(httpCaller.Post(a.keyURL(member, key)+"/put", "application/json", bytes.NewReader(body)))
	return err
}

func readResponse(r *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s: %s", r.Request.URL, r.Status, body)
	}
	return body, err
}

// partRestart kills a member and starts it again.
func partRestart(keys int, dir string) (values, error) {
	a, err := startLoadedAgents(keys, dir, "")
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	used, err := a.measure("restart", func() error {
		a.kill("m3")
		return a.start("m3")
	})
	return values{"reads": used.RecordsRead / float64(keys), "processor": us(used.Processor) / float64(keys)}, err
}

// partSnapshot saves a snapshot, changes a thousandth of the keys, and saves an incremental one.
func partSnapshot(keys int, dir string) (values, error) {
	a, err := startLoadedAgents(keys, dir, "")
	if err != nil {
		return nil, err
	}
	defer a.stop()
	if _, err := a.awaitQuiet(); err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "snapshot")
	full, err := a.measure("save", func() error { return a.run("snapshot", "save", file) })
	if err != nil {
		return nil, err
	}
	if err := inParallel(loaders, keys/1000, func(i int) error { return a.put("m1", key(i)) }); err != nil {
		return nil, err
	}
	next, err := a.measure("save-since", func() error { return a.run("snapshot", "save", file+"2", "--since", file) })
	n := float64(keys)
	return values{"reads": full.RecordsRead / n, "processor": us(full.Processor) / n, "since": next.RecordsRead / n}, err
}

// partRestore imports keys into an empty cluster, and restores its snapshot in another one.
func partRestore(keys int, dir, build string) (values, error) {
	progress("both builds import and restore only %d keys, because commit %s is slow", keys, baselineCommit)
	from, err := startAgents(filepath.Join(dir, "from"), build)
	if err != nil {
		return nil, err
	}
	defer from.stop()
	imported, err := from.importKeys(keys)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "snapshot")
	if err := from.run("snapshot", "save", file); err != nil {
		return nil, err
	}
	from.stop()
	to, err := startAgents(filepath.Join(dir, "to"), build)
	if err != nil {
		return nil, err
	}
	defer to.stop()
	restored, err := to.measureLoad(keys, "snapshot", "restore", file)
	return values{"import": imported, "restore": restored}, err
}

// importKeys runs "cluster kv import", and returns the keys per second.
func (a *agents) importKeys(keys int) (float64, error) {
	f, err := os.CreateTemp(a.dir, "export")
	if err != nil {
		return 0, err
	}
	defer os.Remove(f.Name())
	w := bufio.NewWriter(f)
	for i := range keys {
		fmt.Fprintf(w, `{"key":"%s","value_base64":"%s"}`+"\n", key(i), base64.StdEncoding.EncodeToString(randomValue()))
	}
	if err := cmp.Or(w.Flush(), f.Close()); err != nil {
		return 0, err
	}
	return a.measureLoad(keys, "kv", "import", f.Name())
}

// measureLoad runs a command that loads the keys of a file, and returns the keys per second.
func (a *agents) measureLoad(keys int, noun, verb, file string) (rate float64, err error) {
	_, err = a.measure(verb, func() error {
		began := time.Now()
		err := a.run(noun, verb, file)
		rate = float64(keys) / time.Since(began).Seconds()
		return err
	})
	return rate, cmp.Or(err, a.checkCopies(keys))
}

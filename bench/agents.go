package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"chainmail/bench/load"
	"chainmail/internal/process"
)

const (
	agentMemoryBytes = 128 << 20 // unless memoryVariable is set
	pollInterval     = 250 * time.Millisecond
)

// quietTime is how long the stores must be idle before their work counts as done. It is longer
// than the pause between two sweeps. Tests make it shorter.
var quietTime = 6 * time.Second

// founders are the first members of agents. m1 and m2 never leave.
var founders = []string{"m1", "m2", "m3"}

// agents is a durable cluster in which each member is a process that runs "cluster agent". It is
// driven through the command line and the HTTP API, so it can be any build.
type agents struct {
	dir     string
	program string // path of the program cluster; "" for partAgent, which has counters and profiles
	configs map[string]*process.Member
	running map[string]*child
	network *slowNetwork // between the members; nil: they reach each other directly
	calls   atomic.Int64 // made so far; it selects the next key

	memoryBytes int    // of each member; 0: agentMemoryBytes
	types       string // selects among agentTypes
	isUnformed  bool   // the founders wait for a bootstrap
	// publicAddrs has the public_addr of each member. If it is nil, they have none.
	publicAddrs map[string]string

	phase       string        // name of the running measurement, or ""
	commandTime time.Duration // processor time of its commands
	// commandMemory samples each command, unless it is nil.
	commandMemory *rssMonitor
}

// progress tells the user what a slow measurement is doing.
func progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "  %s %s\n", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// newAgents returns a cluster in which no member runs yet. See programOf for build.
func newAgents(dir, build string) (*agents, error) {
	program, err := programOf(build)
	return &agents{dir: dir, program: program, configs: map[string]*process.Member{}, running: map[string]*child{}}, err
}

// newLoadedAgents is like newAgents, but first copies the data that loadOnce has written to dir.
func newLoadedAgents(keys int, dir, build string, ids []string) (*agents, error) {
	loaded, err := loadOnce(keys, dir, build, ids)
	if err != nil {
		return nil, err
	}
	progress("starting %d members with a copy of %d keys", len(ids), keys)
	if err := copyDir(dir, loaded); err != nil {
		return nil, err
	}
	return newAgents(dir, build)
}

// startAgents starts members with the data in dir, if any. The founders must be among them.
func startAgents(dir, build string, ids []string) (*agents, error) {
	a, err := newAgents(dir, build)
	if err != nil {
		return nil, err
	}
	return a, a.add(ids...)
}

// startLoadedAgents starts members with a copy of the data that loadOnce has written.
func startLoadedAgents(keys int, dir, build string, ids []string) (*agents, error) {
	a, err := newLoadedAgents(keys, dir, build, ids)
	if err != nil {
		return nil, err
	}
	return a, a.add(ids...)
}

func copyDir(to, from string) error {
	defer syscall.Sync() // the measurement must not wait for these writes
	if out, err := exec.Command("cp", "-Rp", from+"/.", to).CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %s: %w", from, out, err)
	}
	return nil
}

// add configures and starts new members.
func (a *agents) add(ids ...string) (err error) {
	memoryBytes := cmp.Or(a.memoryBytes, agentMemoryBytes)
	memory := cmp.Or(os.Getenv(memoryVariable), fmt.Sprint(memoryBytes))
	limits := fmt.Sprintf("memory = %q\n", memory)
	if a.publicAddrs != nil {
		limits += fmt.Sprintf("http_connections = %d\n", publicConnections)
	}
	s := process.Settings{Store: "pebble", Multiplier: 1, Extra: "log_level = \"error\"\nlimits {\n" + limits + "}\n"}
	for _, id := range ids {
		a.configs[id], err = process.New("", a.dir, id, s)
		if err != nil {
			return err
		}
	}
	for _, id := range founders {
		s.Join = append(s.Join, a.configs[id].Cluster)
	}
	for _, id := range ids {
		s := s
		if slices.Contains(founders, id) && !a.isUnformed {
			s.Expect = len(founders)
		}
		if a.network != nil {
			addr, err := a.network.proxy(a.configs[id].Cluster)
			if err != nil {
				return err
			}
			s.Extra += fmt.Sprintf("advertise = %q\n", addr)
		}
		if a.publicAddrs != nil {
			addrs, err := process.Addresses(1)
			if err != nil {
				return err
			}
			a.publicAddrs[id] = addrs[0]
			s.Extra += fmt.Sprintf("public_addr = %q\n", addrs[0])
		}
		if err := a.configs[id].Configure(s); err != nil {
			return err
		}
	}
	return a.start(ids...)
}

// start starts the processes of members, and waits until they are ready.
func (a *agents) start(ids ...string) (err error) {
	for _, id := range ids {
		if config := a.configs[id].Config(); a.program != "" {
			a.running[id], err = startProgram(a.program, "agent", "--config", config, "--stop-on-stdin-eof")
		} else {
			a.running[id], err = startChild("agent", config, a.types)
		}
		if err != nil {
			delete(a.running, id)
			return err
		}
		if err := a.startProfile(id); err != nil {
			return err
		}
	}
	if a.isUnformed {
		return nil
	}
	for _, id := range ids {
		if _, err := a.runAt(id, "status", "--wait-ready"); err != nil {
			return err
		}
	}
	return nil
}

func (a *agents) monitorMemory() *rssMonitor {
	rss := startRSSMonitor()
	for _, m := range a.running {
		rss.add(m.cmd.Process.Pid)
	}
	return rss
}

func (a *agents) kill(id string) {
	a.running[id].cmd.Process.Kill()
	a.running[id].cmd.Wait()
	delete(a.running, id)
}

func (a *agents) stop() {
	for id := range a.running {
		a.kill(id)
	}
}

// run runs a command of the program cluster.
func (a *agents) run(args ...string) error {
	_, err := a.runAt("m1", args...)
	return err
}

// runAt runs a command with the HTTP API of the given member, and returns its output.
func (a *agents) runAt(id string, args ...string) ([]byte, error) {
	out, used, err := a.runCommand(id, a.phase, args)
	a.commandTime += used
	return out, err
}

// runCommand is like runAt, but also returns the command's processor time, and is safe for concurrent
// use. See partCommand for profile.
func (a *agents) runCommand(id, profile string, args []string) ([]byte, time.Duration, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, 0, err
	}
	args = append(args, "--http-addr", a.configs[id].HTTP)
	if !slices.Contains(args, "--timeout") {
		args = append(args, "--timeout", waitTimeout.String())
	}
	cmd := exec.Command(self, append([]string{"part", "command", profile}, args...)...)
	if a.program != "" {
		cmd = exec.Command(a.program, args...)
	}
	var out, messages bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &messages
	if _, err := cmd.StdinPipe(); err != nil { // see exitWithParent
		return nil, 0, err
	}
	if err := cmd.Start(); err != nil {
		return nil, 0, err
	}
	if a.commandMemory != nil {
		a.commandMemory.add(cmd.Process.Pid)
	}
	if err := cmd.Wait(); err != nil {
		return nil, 0, fmt.Errorf("cluster %.200s: %s%s: %w", strings.Join(args, " "), &out, &messages, err)
	}
	return out.Bytes(), cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// memberStatus has fields of admin.MemberStatus that all builds encode in the same way.
type memberStatus struct {
	ID, State           string
	Reachable, Sweeping bool
	Copies, Orphans     int
}

// members returns the members that have not left.
func (a *agents) members() (all []memberStatus, _ error) {
	body, err := load.ReadResponse(http.Get("http://" + a.configs["m1"].HTTP + "/v1/members"))
	if err := cmp.Or(err, json.Unmarshal(body, &all)); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(all, func(m memberStatus) bool { return m.State == "left" }), nil
}

// checkCopies returns an error if the members have less than three copies for each key.
func (a *agents) checkCopies(keys int) error {
	members, err := a.members()
	copies := 0
	for _, m := range members {
		copies += m.Copies
	}
	if err == nil && copies < 3*keys {
		return fmt.Errorf("the members have %d copies, want %d", copies, 3*keys)
	}
	return err
}

// usages holds the usage of each process. A member that restarts has a new one.
type usages map[*child]usage

// ask sends a request to all members.
func (a *agents) ask(q agentRequest) (usages, error) {
	all := usages{}
	for id, c := range a.running {
		var u usage
		if a.program != "" { // the size is enough to see whether the store is idle
			u.WrittenBytes = float64(diskBytes(a.configs[id].Data()))
		} else if err := c.ask(q, &u); err != nil {
			return nil, fmt.Errorf("ask member %s: %w", id, err)
		}
		all[c] = u
	}
	return all, nil
}

// awaitQuiet waits until the cluster is quiet, and returns the usage at the beginning of that time.
func (a *agents) awaitQuiet() (last usages, err error) {
	err = a.watchUntilQuiet(func(now usages) { last = now })
	return last, err
}

// watchUntilQuiet waits until no member has had work, or has used its store, for quietTime. It calls
// onWork at the start, and whenever it sees work.
func (a *agents) watchUntilQuiet(onWork func(usages)) error {
	var last usages
	hasWork := func(m memberStatus) bool { return !m.Reachable || m.Sweeping || m.Orphans > 0 }
	isIdle := func(x, y usage) bool { return x.RecordsRead == y.RecordsRead && x.WrittenBytes == y.WrittenBytes }
	for since := time.Now(); time.Since(since) < quietTime; time.Sleep(pollInterval) {
		members, err := a.members()
		if err != nil {
			return err
		}
		now, err := a.ask(agentRequest{})
		if err != nil {
			return err
		}
		if slices.ContainsFunc(members, hasWork) || !maps.EqualFunc(last, now, isIdle) {
			last = now
			since = time.Now()
			onWork(now)
		}
	}
	return nil
}

func (a *agents) startProfile(id string) error {
	if a.phase == "" || a.program != "" {
		return nil
	}
	return a.running[id].ask(agentRequest{StartProfile: a.phase + "-" + id}, new(usage))
}

// startPhase starts the profiles of all members, if they are wanted. endPhase writes them.
func (a *agents) startPhase(phase string) error {
	a.phase = phase
	a.commandTime = 0
	for id := range a.running {
		if err := a.startProfile(id); err != nil {
			return err
		}
	}
	return nil
}

func (a *agents) endPhase() error {
	a.phase = ""
	_, err := a.ask(agentRequest{StopProfile: true})
	return err
}

// measure returns what all members and commands use from the start of work until the cluster is
// quiet again. Copies is the sum over the members that have gained some.
func (a *agents) measure(phase string, work func() error) (sum usage, _ error) {
	progress("%s", phase)
	if err := a.startPhase(phase); err != nil {
		return sum, err
	}
	before, err := a.ask(agentRequest{})
	if err != nil {
		return sum, err
	}
	began := time.Now()
	if err := work(); err != nil {
		return sum, fmt.Errorf("%s: %w", phase, err)
	}
	progress("%s took %.1f s; waiting until the members are quiet", phase, time.Since(began).Seconds())
	after, err := a.awaitQuiet()
	sum.Processor = a.commandTime
	for _, id := range slices.Sorted(maps.Keys(a.running)) {
		from, to := before[a.running[id]], after[a.running[id]]
		sum.Processor += to.Processor - from.Processor
		sum.RecordsRead += to.RecordsRead - from.RecordsRead
		sum.WrittenBytes += to.WrittenBytes - from.WrittenBytes
		sum.WireBytes += to.WireBytes - from.WireBytes
		sum.Copies += max(to.Copies-from.Copies, 0)
		if a.program == "" {
			progress("  %s: %.2f s of processor time, %.0f records read, %.1f MB written", id,
				(to.Processor - from.Processor).Seconds(),
				to.RecordsRead-from.RecordsRead, (to.WrittenBytes-from.WrittenBytes)/1e6)
		}
	}
	return sum, cmp.Or(err, a.endPhase())
}

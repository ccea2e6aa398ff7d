package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"chainmail/admin"
)

// changeTimeout is the time after which a change counts as one that does not finish.
const changeTimeout = 10 * time.Minute

// change is a change of members that is measured.
type change struct {
	name        string
	add, remove []string
}

var (
	grow    = change{name: "grow", add: []string{"m4", "m5", "m6"}}
	shrink  = change{name: "shrink", remove: grow.add}
	replace = change{name: "replace", add: []string{"m7"}, remove: []string{"m3"}}

	// changes are in the order in which one cluster can make them.
	changes    = []change{grow, shrink, replace}
	sixMembers = slices.Concat(founders, grow.add)
)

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

// partChange takes one cluster through changes under calls. Commas separate their names. See
// startCalls for rate. The names of the values begin with that of their change.
func partChange(keys int, dir, names, rate, build string) (values, error) {
	wanted := strings.Split(names, ",")
	chosen := slices.DeleteFunc(slices.Clone(changes), func(c change) bool { return !slices.Contains(wanted, c.name) })
	if len(chosen) != len(wanted) {
		return nil, fmt.Errorf("unknown changes %q; use some of grow,shrink,replace", names)
	}
	ids := founders
	if chosen[0].name == shrink.name {
		ids = sixMembers
	}
	a, err := startLoadedAgents(keys, dir, build, ids)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	all := values{}
	for _, c := range chosen {
		v, err := a.measureChange(c, keys, rate)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.name, err)
		}
		progress("== %s, %s: %.1f s; p50 %.1f, p99 %.0f, max %.0f ms; %.0f calls above %s; "+
			"%.1f processor s; %.0f MB written; %.0f of %.0f calls failed",
			c.name, cmp.Or(a.program, "this program"), v["took"], v["p50"], v["p99"], v["longest"], v["slow"], slowCall,
			v["processor"], v["written"], v["made"]-v["succeeded"], v["made"])
		for name, x := range v {
			all[c.name+"/"+name] = x
		}
	}
	return all, nil
}

// measureChange makes a change under calls, which end with it. The processor time and the bytes count
// until the members are quiet, so they include the compactions that follow.
func (a *agents) measureChange(c change, keys int, rate string) (values, error) {
	estimate, err := a.prepare(c)
	if err != nil {
		return nil, err
	}
	v := values{"planned": estimate.BusyDuration.Seconds()}
	calls, err := a.startCalls(keys, rate, v)
	if err != nil {
		return nil, err
	}
	progress("%s", c.name)
	if err := a.startPhase(c.name); err != nil {
		return nil, err
	}
	calls.Take()
	before := a.cost()
	began := time.Now()
	err = a.apply(c)
	v["took"] = time.Since(began).Seconds()
	calls.finish(v)
	if err != nil {
		return nil, err
	}
	after, err := a.costWhenQuiet()
	if err := cmp.Or(err, a.endPhase()); err != nil {
		return nil, err
	}
	v["processor"] = (after.processor - before.processor).Seconds()
	v["written"] = float64(after.writtenBytes-before.writtenBytes) / 1e6
	for _, id := range c.remove {
		a.kill(id)
	}
	return v, a.checkCopies(keys)
}

// prepare starts the new members of a change, waits until the cluster is quiet, and returns the
// estimate of the plan.
func (a *agents) prepare(c change) (admin.PlanEstimate, error) {
	var plan struct{ Estimate admin.PlanEstimate }
	if err := a.add(c.add...); err != nil {
		return plan.Estimate, err
	}
	if _, err := a.awaitQuiet(); err != nil {
		return plan.Estimate, err
	}
	out, err := a.runAt("m1", c.command("plan", "--format", "json")...)
	err = cmp.Or(err, json.Unmarshal(out, &plan))
	return plan.Estimate, err
}

// apply makes a change, and waits until the removed members have ended. After changeTimeout it
// kills all members, which ends each of its waits.
func (a *agents) apply(c change) error {
	running := slices.Collect(maps.Values(a.running))
	watchdog := time.AfterFunc(changeTimeout, func() {
		for _, m := range running {
			m.cmd.Process.Kill()
		}
	})
	err := a.run(c.command("apply", "--yes", "--timeout", changeTimeout.String())...)
	if err == nil {
		err = a.awaitEnd(c.remove)
	}
	if !watchdog.Stop() {
		return fmt.Errorf("the change has not finished within %s", changeTimeout)
	}
	return err
}

// awaitEnd waits until removed members have handed their copies over, and have ended.
func (a *agents) awaitEnd(ids []string) error {
	if a.program == "" { // the process of partAgent outlives its member
		isRemoved := func(m memberStatus) bool { return slices.Contains(ids, m.ID) }
		for ; ; time.Sleep(pollInterval) {
			if members, err := a.members(); err != nil || !slices.ContainsFunc(members, isRemoved) {
				return err
			}
		}
	}
	for _, id := range ids {
		if err := a.running[id].cmd.Wait(); err != nil {
			return fmt.Errorf("removed member %s: %w", id, err)
		}
	}
	return nil
}

// cost is what the kernel has counted for processes. Unlike usage, it is known for every build.
type cost struct {
	processor    time.Duration
	writtenBytes int64
}

// cost returns the sum over all members since their start, also those that have ended. It needs Linux.
func (a *agents) cost() (sum cost) {
	const blockBytes = 512 // the unit of getrusage(2)
	for _, m := range a.running {
		if ended := m.cmd.ProcessState; ended != nil {
			sum.processor += ended.UserTime() + ended.SystemTime()
			sum.writtenBytes += int64(ended.SysUsage().(*syscall.Rusage).Oublock) * blockBytes
			continue
		}
		sum.processor += usedBy(m.cmd.Process.Pid).own
		sum.writtenBytes += writtenBytes(m.cmd.Process.Pid)
	}
	return sum
}

// costWhenQuiet waits until the cluster is quiet, and returns its cost at the beginning of that time.
func (a *agents) costWhenQuiet() (sum cost, err error) {
	err = a.watchUntilQuiet(func(usages) { sum = a.cost() })
	return sum, err
}

// writtenBytes returns what a running process has written to disks.
func writtenBytes(pid int) (bytes int64) {
	counters, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	_, rest, _ := strings.Cut(string(counters), "\nwrite_bytes:")
	fmt.Sscan(rest, &bytes)
	return bytes
}

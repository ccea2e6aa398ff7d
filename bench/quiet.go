package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	maxOtherLoad = 0.25        // processors that others may use
	sampleTime   = time.Second // how long the machine is watched before a measurement
	startSamples = 3           // one of them must be quiet when the program starts
	quietTimeout = time.Minute // how long a later round waits for others
	attempts     = 5           // how often a round is measured, if others disturb it
)

// refuseIfBusy returns an error if other processes use the processors.
func refuseIfBusy() error { return waitQuiet(startSamples * sampleTime) }

// waitQuiet waits until nothing uses the processors while this process does nothing.
func waitQuiet(limit time.Duration) error {
	for end := time.Now().Add(limit); ; {
		before, err := machineProcessorTime()
		if err != nil {
			return err
		}
		w := takeSample()
		time.Sleep(sampleTime)
		after, err := machineProcessorTime()
		if err != nil {
			return err
		}
		used := float64(after-before) / float64(time.Since(w.began))
		if used <= maxOtherLoad {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("other processes use %.1f of %d processors (%s): "+
				"wait until they are done, or use --busy to get rough numbers anyway",
				used, runtime.NumCPU(), w.busiest())
		}
	}
}

// quietly runs f while no other process uses the processors. If others have used them meanwhile, f
// runs again. With --busy, it just runs f.
func quietly[T any](o options, f func() (T, error)) (out T, err error) {
	if o.busy {
		return f()
	}
	for range attempts {
		if err := waitQuiet(quietTimeout); err != nil {
			return out, err
		}
		w := takeSample()
		if out, err = f(); err != nil {
			return out, err
		}
		used := w.others()
		if used <= maxOtherLoad {
			return out, nil
		}
		fmt.Fprintf(os.Stderr, "bench: others used %.1f processors during this round (%s), so it is repeated\n", used, w.busiest())
	}
	return out, fmt.Errorf("other processes disturbed a round %d times in a row: "+
		"wait until they are done, or use --busy to get rough numbers anyway", attempts)
}

// machineProcessorTime returns the time for which the processors of the machine have run programs.
func machineProcessorTime() (time.Duration, error) {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, fmt.Errorf("cannot see whether other processes use the processors; run with --busy if none does: %w", err)
	}
	f := strings.Fields(string(b)) // "cpu", then user, nice and system
	if len(f) < 4 {
		return 0, errors.New("/proc/stat has no line for the processors; run with --busy if no other process uses them")
	}
	return inTicks(f[1]) + inTicks(f[2]) + inTicks(f[3]), nil
}

// inTicks parses a processor time of /proc, which is in hundredths of a second.
func inTicks(s string) time.Duration {
	n, _ := strconv.Atoi(s)
	return time.Duration(n) * time.Second / 100
}

// used is the processor time of a process, and that of its children that have ended.
type used struct{ own, children time.Duration }

// usedBy returns zeros for a process that has ended, and for threads of the kernel, which work for
// others.
func usedBy(pid int) used {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return used{}
	}
	_, rest, _ := strings.Cut(string(b), ") ")
	f := strings.Fields(rest) // from the third field on; see proc(5)
	const ofKernel = 0x00200000
	if len(f) < 15 {
		return used{}
	}
	if flags, _ := strconv.Atoi(f[6]); flags&ofKernel != 0 {
		return used{}
	}
	return used{inTicks(f[11]) + inTicks(f[12]), inTicks(f[13]) + inTicks(f[14])}
}

// cpuSample is the processor time that each other process had used at one moment.
type cpuSample struct {
	began time.Time
	each  map[int]time.Duration
}

func takeSample() cpuSample { return cpuSample{time.Now(), eachProcess()} }

// eachProcess returns the processor times of the other processes. Each one counts for its children
// that have ended, so the sum is also right for short-lived processes.
func eachProcess() map[int]time.Duration {
	out := map[int]time.Duration{}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		if pid, err := strconv.Atoi(filepath.Base(d)); err == nil && pid != os.Getpid() {
			u := usedBy(pid)
			out[pid] = u.own + u.children
		}
	}
	return out
}

// others returns how many processors other processes have used since the sample. The children
// of this process must have ended.
func (w cpuSample) others() float64 {
	var sum time.Duration
	for _, t := range eachProcess() {
		sum += t
	}
	for _, t := range w.each {
		sum -= t
	}
	return float64(sum) / float64(time.Since(w.began))
}

// busiest names the processes that have used most since the sample.
func (w cpuSample) busiest() string {
	now := eachProcess()
	since := func(pid int) time.Duration { return now[pid] - w.each[pid] }
	var pids []int
	for pid := range now {
		if since(pid) > 0 {
			pids = append(pids, pid)
		}
	}
	slices.SortFunc(pids, func(a, b int) int { return cmp.Compare(since(b), since(a)) })
	var out []string
	for _, pid := range pids[:min(3, len(pids))] {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		out = append(out, fmt.Sprintf("%s, process %d", strings.TrimSpace(string(name)), pid))
	}
	if len(out) == 0 {
		return "they have already ended, or belong to another container"
	}
	return strings.Join(out, "; ")
}

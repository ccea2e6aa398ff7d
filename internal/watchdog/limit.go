package watchdog

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// cgroupPercent leaves some of a cgroup's memory to socket buffers, the page cache and peaks.
	cgroupPercent = 90
	// The Go runtime keeps at least 1/minRuntimeDivisor of the limit. With less, it would only
	// collect garbage.
	minRuntimeDivisor = 4
)

// RuntimeLimit returns the soft memory limit of the Go runtime in bytes, or 0 if there is none.
func RuntimeLimit() int64 {
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		return limit
	}
	return 0
}

// CgroupLimit returns the bytes that this process should use of its cgroup's memory, or 0 if no
// limit is known.
func CgroupLimit() int64 {
	limit, err := memlimit.FromCgroup()
	if err != nil {
		return 0
	}
	return int64(limit / 100 * cgroupPercent)
}

// ProcessLimit limits the resident anonymous memory of the process. It lowers the soft limit of the
// Go runtime by what the process holds outside of that, such as Pebble's block cache with cgo. The
// zero value changes nothing. It is safe for concurrent use.
//
// The members of a process share one heap, so the largest of their limits applies. Under a smaller
// one, a member would refuse calls before it has filled its caches.
type ProcessLimit struct {
	// Guarded by control.
	bytes    int64
	reserved int64
}

// control has the ProcessLimits that control the runtime's limit.
var control struct {
	sync.Mutex
	limits   []*ProcessLimit // those whose bytes are not 0
	previous int64           // the result of RuntimeLimit before the first of them
}

// combineLimits returns the largest limit, and the sum of the reserves. The caller holds control.
func combineLimits() (bytes, reserved int64) {
	for _, l := range control.limits {
		bytes = max(bytes, l.bytes)
		reserved += l.reserved
	}
	return bytes, reserved
}

// ProgramLimit returns the soft limit that GOMEMLIMIT or the program has given the Go runtime, in
// bytes, or 0 if there is none.
func ProgramLimit() int64 {
	control.Lock()
	defer control.Unlock()
	if len(control.limits) > 0 {
		return control.previous
	}
	return RuntimeLimit()
}

// Set sets the limit in bytes, or removes it for 0. Without any, the runtime gets its previous
// limit back. Set returns the limit that the process has now, or 0 if it has none.
func (l *ProcessLimit) Set(bytes int64) int64 {
	control.Lock()
	defer control.Unlock()
	if len(control.limits) == 0 {
		control.previous = RuntimeLimit()
	}
	l.bytes = bytes
	control.limits = slices.DeleteFunc(control.limits, func(other *ProcessLimit) bool { return other == l })
	if bytes != 0 {
		control.limits = append(control.limits, l)
	}
	largest, _ := combineLimits()
	debug.SetMemoryLimit(cmp.Or(largest, control.previous, math.MaxInt64))
	return cmp.Or(largest, control.previous)
}

// Reserve declares bytes that the process will hold outside the runtime. On Linux, the measured
// amount is used if it is larger.
func (l *ProcessLimit) Reserve(bytes int64) {
	control.Lock()
	defer control.Unlock()
	l.reserved = bytes
}

// enforce updates the runtime's limit, and returns the bytes that it has subtracted.
func (l *ProcessLimit) enforce() (outside uint64) {
	control.Lock()
	defer control.Unlock()
	if l.bytes == 0 {
		return 0
	}
	bytes, reserved := combineLimits()
	left := max(bytes-max(reserved, bytesOutsideRuntime()), bytes/minRuntimeDivisor)
	debug.SetMemoryLimit(left)
	return uint64(bytes - left)
}

// bytesOutsideRuntime returns the resident anonymous memory that the Go runtime does not account
// for, or 0 if that is unknown.
func bytesOutsideRuntime() int64 {
	statm, _ := os.ReadFile("/proc/self/statm") // an error leaves nothing to scan
	var size, resident, shared int64
	if _, err := fmt.Sscan(string(statm), &size, &resident, &shared); err != nil {
		return 0
	}
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	inside := int64(s[0].Value.Uint64() - s[1].Value.Uint64())
	return max((resident-shared)*int64(os.Getpagesize())-inside, 0)
}

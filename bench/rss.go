package main

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"chainmail/bench/load"
)

// rssMonitor samples the resident anonymous memory of processes. It needs Linux, and reports 0 elsewhere.
type rssMonitor struct {
	samples *load.Steady

	mu   sync.Mutex
	pids []int
	peak int64 // bytes of the largest process
}

func startRSSMonitor() *rssMonitor {
	m := &rssMonitor{}
	m.samples = load.StartSteady(100*time.Millisecond, func(int) error {
		m.sample()
		return nil
	})
	return m
}

func (m *rssMonitor) sample() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, pid := range m.pids {
		m.peak = max(m.peak, anonymousBytes(pid))
	}
}

func (m *rssMonitor) add(pid int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pids = append(m.pids, pid)
}

// takePeak returns the highest sample since its last call, in bytes.
func (m *rssMonitor) takePeak() (peak int64) {
	m.sample() // the last call may be less than one interval ago
	m.mu.Lock()
	defer m.mu.Unlock()
	peak, m.peak = m.peak, 0
	return peak
}

func (m *rssMonitor) stop() { m.samples.Stop() }

// anonymousBytes returns the resident anonymous memory of a process, or 0 if it has ended.
func anonymousBytes(pid int) (bytes int64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	fmt.Sscan(rest, &bytes)
	return bytes << 10
}

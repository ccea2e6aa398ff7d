package whole

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// findings records the first violation of each kind in a run.
type findings struct {
	began time.Time
	mu    sync.Mutex
	kinds map[string]bool
	list  []string
}

// add records a violation. kind is one word for all violations with the same cause.
func (f *findings) add(kind, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.kinds[kind] {
		return
	}
	if f.kinds == nil {
		f.kinds = map[string]bool{}
	}
	f.kinds[kind] = true
	f.list = append(f.list, fmt.Sprintf("%s after %s: ", kind, time.Since(f.began))+fmt.Sprintf(format, args...))
}

func (f *findings) String() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.list, "\n")
}

package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/transport"
)

const (
	// placedFile is the name of a marker file in the data directory. It holds the incarnation with
	// which the member was last on the ring. A member that finds it at startup rejoins the ring if
	// necessary.
	placedFile = "on-ring"
	// removedQueryTimeout is the longest time that a starting member waits for others to report whether it
	// was removed. If all members start at the same time, none of them answers yet.
	removedQueryTimeout = 500 * time.Millisecond
	// rejoinInterval is the pause between two attempts to get back on the ring.
	rejoinInterval = time.Second
)

// WasRemoved asks other members whether this member has left the cluster or was removed since its
// last start. It returns false if none answers in time. It asks the members of the saved placement
// from the store, and the addresses in join. Call it before Start.
func (e *env) WasRemoved(ctx context.Context, join []string, saved *core.Placement) bool {
	if e.ClusterID == "" || saved == nil { // without the ID, any cluster could answer
		return false
	}
	addrs := slices.Clone(join)
	for _, m := range saved.Members {
		addrs = append(addrs, m.Address)
	}
	slices.Sort(addrs)
	return e.unlisted(ctx, slices.Compact(addrs), saved)
}

// unlisted asks the members at addrs, and reports whether the cluster no longer lists this
// incarnation. A member that still lists it may not have heard of the removal yet. So unlisted
// waits up to removedQueryTimeout for all answers, unless the leader answers or some member knows of the
// removal. Answers based on a placement older than seen are ignored.
func (e *env) unlisted(ctx context.Context, addrs []string, seen *core.Placement) bool {
	ctx, done := context.WithTimeout(ctx, removedQueryTimeout)
	defer done()
	var wg sync.WaitGroup
	var mu sync.Mutex
	removed := false
	for _, addr := range addrs {
		if addr == e.Address {
			continue
		}
		wg.Go(func() {
			kind, q := coordinator.ListedRequest(e.ID, seen.Version)
			b, _, err := e.Transport.Request(ctx, addr, kind, q)
			gone := errors.Is(err, transport.ErrRemoved)
			var l coordinator.Listed
			if !gone && (err != nil || json.Unmarshal(b, &l) != nil || l.Revision < seen.Revision) {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if ctx.Err() != nil {
				return
			}
			if removed = gone || l.Incarnation != e.Incarnation; removed || l.Leads {
				done()
			}
		})
	}
	wg.Wait()
	return removed
}

// placedAs returns the last incarnation of this member that was on the ring, or 0 for none.
func (e *env) placedAs() uint64 {
	if e.DataDir == "" {
		return 0
	}
	b, _ := os.ReadFile(filepath.Join(e.DataDir, placedFile))
	inc, err := strconv.ParseUint(strings.TrimSpace(string(b)), 16, 64)
	if err != nil {
		return 0
	}
	return inc
}

// notePlaced records in placedFile that this incarnation is on the ring.
func (e *env) notePlaced() {
	if e.DataDir == "" || e.placedAs() == e.Incarnation {
		return
	}
	if err := os.WriteFile(filepath.Join(e.DataDir, placedFile), fmt.Appendf(nil, "%x\n", e.Incarnation), 0o600); err != nil {
		e.Logger.Error("cannot note that this member is on the ring", "member", e.ID, "error", err)
	}
}

// rejoin puts this member back on the ring if it was removed from it while it was offline.
func (e *joiner) rejoin() {
	for {
		if e.serves() {
			// The restart may be an upgrade to a binary that lacks some type.
			err := e.JoinRing(e.joining, admin.ChangeRequest{AllowMissingTypes: true})
			if err == nil || e.joining.Err() != nil || errors.Is(err, ErrRemoved) {
				return
			}
			e.Logger.Warn("not on the ring again yet", "member", e.ID, "error", err)
		}
		if !calls.Sleep(e.joining, rejoinInterval) {
			return
		}
	}
}

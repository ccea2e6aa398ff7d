package api

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

const (
	// maxWaits limits the feeds and blocking queries of a member, because each of them keeps a
	// connection for minutes.
	maxWaits = 100
	// feedTimeout is the time that a caller may take to receive an event.
	feedTimeout = 30 * time.Second
)

// enter reserves a place for a request that waits. The caller frees it with exit.
func (s *Server) enter() error {
	select {
	case s.waits <- struct{}{}:
		return nil
	default:
		return problem("overloaded", "%d blocking queries and feeds wait at member %s, which is the limit; try again later, or ask another member", maxWaits, s.node.ID())
	}
}

func (s *Server) exit() { <-s.waits }

// flush sends a part of a feed. It reports false if the caller has disconnected or is too slow. The
// deadline is removed afterwards, because HTTP/2 ends a stream at its deadline even if it is quiet.
func flush(w http.ResponseWriter, text string) bool {
	limitWrites(w)
	c := http.NewResponseController(w)
	defer c.SetWriteDeadline(time.Time{})
	_, err := io.WriteString(w, text)
	return err == nil && c.Flush() == nil
}

// limitWrites sets the deadline for the next writes to feedTimeout from now. It ignores errors,
// because the recorder in tests has no deadlines.
func limitWrites(w http.ResponseWriter) {
	http.NewResponseController(w).SetWriteDeadline(time.Now().Add(feedTimeout))
}

// indexHeader carries the index for the next blocking query.
const indexHeader = "X-Cluster-Index"

// block waits until the placement's revision is above ?index=, or until ?wait= is over.
func (s *Server) block(w http.ResponseWriter, r *http.Request) error {
	index, err := number(r, "index", 0)
	if err != nil {
		return err
	}
	wait, err := duration(r, "wait", defaultDue)
	if err != nil {
		return err
	}
	if index > 0 {
		if err := s.await(r.Context(), index, wait); err != nil {
			return err
		}
	}
	w.Header().Set(indexHeader, fmt.Sprint(s.node.Coordinator().Placement().Revision))
	return nil
}

// await waits until the placement's revision is above index, or until wait is over. It fails if too
// many requests wait already.
func (s *Server) await(ctx context.Context, index uint64, wait time.Duration) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.exit()
	watch := s.node.Coordinator().Watch()
	defer watch.Close()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case p := <-watch.C():
			if p.Revision > index {
				return nil
			}
		case <-timer.C:
			return nil
		case <-s.closed:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// events sends the stored events after ?after= as server-sent events, and then new ones. With
// ?follow=false it ends after the stored ones.
func (s *Server) events(w http.ResponseWriter, r *http.Request) error {
	after, err := number(r, "after", 0)
	if err != nil {
		return err
	}
	follow := r.URL.Query().Get("follow") != "false" && r.Method != http.MethodHead
	if follow {
		if err := s.enter(); err != nil {
			return err
		}
		defer s.exit()
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	defer limitWrites(w)
	for {
		var text strings.Builder
		list, more := s.node.Events(after)
		for _, e := range list {
			b, err := json.Marshal(e)
			if err != nil {
				return err
			}
			fmt.Fprintf(&text, "id: %d\ndata: %s\n\n", e.Seq, b)
			after = e.Seq
		}
		if !flush(w, text.String()) || !follow {
			return nil
		}
		select {
		case <-more:
		case <-r.Context().Done():
			return nil
		case <-s.closed:
			return nil
		}
	}
}

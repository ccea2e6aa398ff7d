package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"time"

	"chainmail/admin"
)

// events streams the cluster events that this member has seen, as server-sent events: the stored
// ones after ?after=, and then new ones. With ?follow=false it ends after the stored ones.
func (h *clusterHandlers) events(w http.ResponseWriter, r *http.Request) error {
	after := uintParam(r, "after", 0)
	// A HEAD request must end, or it would block the caller's next request on this connection.
	follow := boolParam(r, "follow", true) && r.Method != http.MethodHead
	if follow {
		exit, err := h.long.enterClusterWait(r)
		if err != nil {
			return err
		}
		defer exit()
	}
	setEventStreamHeaders(w)
	out := &eventWriter{w: w}
	defer out.close()
	for {
		var text bytes.Buffer
		list, more := h.node.Admin().Events(after)
		for _, e := range list {
			b, err := json.Marshal(e)
			if err != nil {
				return err
			}
			fmt.Fprintf(&text, "id: %d\ndata: %s\n\n", e.Seq, b)
			after = e.Seq
		}
		if !out.write(text.Bytes()) || !follow {
			return nil
		}
		out.setHeartbeat([]byte(":\n\n")) // a comment, or a proxy would end the silent stream
		select {
		case <-more:
		case <-r.Context().Done():
			return nil
		case <-h.long.closed:
			return nil
		}
	}
}

// Events yields the stored events of a member, and if follow is true, also new ones. After a lost connection
// it continues at any member, with the events that are later than all it has yielded. Their Seq cannot
// tell that, because each process has its own.
func (c *Client) Events(ctx context.Context, follow bool) iter.Seq2[admin.Event, error] {
	path := streamEvents.Query(url.Values{"follow": {fmt.Sprint(follow)}}).Path()
	return func(yield func(admin.Event, error) bool) {
		var latest, resumedAfter time.Time
		connect := func(yield func(sentEvent) bool) error {
			resumedAfter = latest
			err := c.watchOne(ctx, path, yield)
			if !follow && errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		for e, err := range decodeEvents[admin.Event](c.reconnecting(ctx, connect)) {
			if err == nil && !resumedAfter.IsZero() && !e.At.After(resumedAfter) {
				continue
			}
			if e.At.After(latest) {
				latest = e.At
			}
			if !yield(e, err) {
				return
			}
		}
	}
}

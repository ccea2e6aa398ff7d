package chainmail

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/report"
)

// feedCluster implements feeds.Cluster for a Node.
type feedCluster struct{ n *Node }

// keysAtOnce is the page size for listing the existing keys for a new watcher.
const keysAtOnce = 1000

func (c feedCluster) Open(ctx context.Context, typ, prefix string) (core.Watched, error) {
	var w membership.Watched
	has := func(p *membership.Placement) (ok bool) {
		w, ok = p.FeedOf(typ, prefix)
		return ok
	}
	if has(c.n.coord.Placement()) {
		return core.Watched(w), nil
	}
	if !c.n.calls.Known(typ) {
		return core.Watched{}, classed{fmt.Errorf("actor type %q is not known on any member; start the members with it", typ), ErrRejected}
	}
	err := c.n.coord.BeginFeed(ctx, typ, validStart(prefix))
	switch {
	case errors.Is(err, coordinator.ErrRefused):
		err = classed{err, ErrRejected}
	case err != nil:
		err = classed{err, ErrUnavailable}
	default:
		err = c.await(ctx, has)
	}
	return core.Watched(w), err
}

// validStart truncates prefix at its first invalid UTF-8 byte. Such a byte would not survive the
// encoding of a Raft entry.
func validStart(prefix string) string {
	if i := strings.IndexRune(prefix, utf8.RuneError); i >= 0 {
		return prefix[:i]
	}
	return prefix
}

func (c feedCluster) End(ctx context.Context, feed uint64) error { return c.n.coord.EndFeed(ctx, feed) }

func (c feedCluster) Ended(feed uint64) bool { return c.n.coord.Placement().FeedEnded(feed) }

// Keys returns the next page of key names that the feed covers. It first waits until this member
// has applied the Raft entry that created the feed. A listing uses only members that are as up to
// date as this one, so they all know the feed.
func (c feedCluster) Keys(ctx context.Context, w core.Watched, after string) (names []string, err error) {
	if err := c.await(ctx, func(p *membership.Placement) bool { return p.Revision >= w.ID }); err != nil {
		return nil, err
	}
	page, err := c.n.reporter.List(ctx, report.Query{Type: w.Type, Prefix: w.Prefix, After: after, Limit: keysAtOnce})
	for _, x := range page.Items {
		names = append(names, x.Key)
	}
	return names, err
}

func (c feedCluster) await(ctx context.Context, has func(*membership.Placement) bool) error {
	if c.n.coord.Await(ctx, has) != nil {
		return classed{fmt.Errorf("the log of member %s does not have the watched prefix yet", c.n.id), ErrUnavailable}
	}
	return nil
}

// classed attaches an error class, such as ErrRejected, to an error for errors.Is. The class is
// not part of the error text, because the watcher adds it.
type classed struct {
	error
	class error
}

func (e classed) Unwrap() error { return e.class }

// ask sends a message on behalf of a feed. It calls the engine directly, so that the message is
// not counted in the metrics of the application's calls.
func (c feedCluster) ask(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error) {
	call := engine.Call{Request: core.Request{Key: k, Method: method, Body: body}}
	r, err := c.n.engine.Ask(ctx, call)
	if err != nil {
		return nil, ErrClosed
	}
	return r.Body, calls.ResultError(&call, r)
}

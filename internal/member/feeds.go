package member

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/feeds"
	"chainmail/rpc"
)

// feedCluster implements feeds.Cluster for this member.
type feedCluster struct{ *env }

// Feeds returns what a feeds.Keeper needs from this member. It may be used after Start.
func (s *Self) Feeds() feeds.Cluster { return feedCluster{s.env} }

// keysPerPage is the page size for listing the existing keys for a new watcher.
const keysPerPage = 1000

func (c feedCluster) Open(ctx context.Context, typ, prefix string) (core.Watched, error) {
	var w membership.Watched
	has := func(p *membership.Placement) (ok bool) {
		w, ok = p.FeedOf(typ, prefix)
		return ok
	}
	if has(c.Coordinator.Placement()) {
		return core.Watched(w), nil
	}
	if !c.Caller.Known(typ) {
		err := fmt.Errorf("actor type %q is not known on any member; start the members with it", typ)
		return core.Watched{}, classifiedError{err, rpc.ErrRejected}
	}
	err := c.Coordinator.BeginFeed(ctx, typ, validUTF8Prefix(prefix))
	switch {
	case errors.Is(err, coordinator.ErrRefused):
		err = classifiedError{err, rpc.ErrRejected}
	case err != nil:
		err = classifiedError{err, rpc.ErrUnavailable}
	default:
		err = c.await(ctx, has)
	}
	return core.Watched(w), err
}

// validUTF8Prefix truncates prefix at its first invalid UTF-8 byte. Such a byte would not survive the
// encoding of a Raft entry.
func validUTF8Prefix(prefix string) string {
	if i := strings.IndexRune(prefix, utf8.RuneError); i >= 0 {
		return prefix[:i]
	}
	return prefix
}

func (c feedCluster) End(ctx context.Context, feed uint64) error {
	return c.Coordinator.EndFeed(ctx, feed)
}

func (c feedCluster) Ended(feed uint64) bool { return c.Coordinator.Placement().FeedEnded(feed) }

// Keys returns the next page of key names that the feed covers. It first waits until this member
// has applied the Raft entry that created the feed. A listing uses only members that are as up to
// date as this one, so they all know the feed.
func (c feedCluster) Keys(ctx context.Context, w core.Watched, after string) (names []string, err error) {
	if err := c.await(ctx, func(p *membership.Placement) bool { return p.Revision >= w.ID }); err != nil {
		return nil, err
	}
	page, err := c.Reporter.List(ctx, admin.ListQuery{Type: w.Type, Prefix: w.Prefix, After: after, Limit: keysPerPage})
	for _, x := range page.Items {
		names = append(names, x.Key)
	}
	return names, err
}

func (c feedCluster) await(ctx context.Context, has func(*membership.Placement) bool) error {
	if c.Coordinator.Await(ctx, has) != nil {
		return classifiedError{fmt.Errorf("the log of member %s does not have the watched prefix yet", c.ID), rpc.ErrUnavailable}
	}
	return nil
}

// classifiedError attaches an error class, such as rpc.ErrRejected, to an error for errors.Is. The class is
// not part of the error text, because the watcher adds it.
type classifiedError struct {
	error
	class error
}

func (e classifiedError) Unwrap() error { return e.class }

// Ask sends a message on behalf of a feed. It calls the engine directly, so that the message is
// not counted in the metrics of the application's calls.
func (c feedCluster) Ask(ctx context.Context, k core.Key, method string, body []byte) ([]byte, error) {
	r, err := c.Engine.Ask(ctx, core.Request{Key: k, Method: method, Body: body})
	if err != nil {
		return nil, rpc.ErrClosed
	}
	return r.Body, calls.ResultError(k, method, &r)
}

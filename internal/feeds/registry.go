package feeds

import (
	"context"
	"fmt"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/binenc"
)

// Methods of a registry.
const (
	openMethod = "@open" // no body; the answer is the id of the feed, and its answer to kinds.FeedTail
	keysMethod = "@keys" // the id of the feed, and a name; the answer has the next names, or none at the end
)

// registryTimeout is the longest time for a message to a registry. The messages of other watchers wait for it.
const registryTimeout = 5 * time.Second

// registryOf returns the registry for a prefix. Each method has its own, so that a slow list does not hold up
// watchers that continue.
func registryOf(w core.Watched, method string) core.Key {
	return core.Key{Type: core.FeedType, Name: w.Type + "/" + method + "/" + w.Prefix}
}

// parseRegistry returns the type and the prefix of the watch registry that a message is addressed to.
func parseRegistry(r *core.Request) (typ, prefix string, ok bool) {
	if r.Key.Type != core.FeedType || r.Method != openMethod && r.Method != keysMethod {
		return "", "", false
	}
	return strings.Cut(r.Key.Name, "/"+r.Method+"/")
}

// ForRegistry reports whether a message is for a registry. It waits for other members while it runs.
func ForRegistry(r *core.Request) bool {
	_, _, ok := parseRegistry(r)
	return ok
}

// Watching returns what a watcher's message may reveal: one key, or a prefix followed by "*". It
// returns false for messages that Watch does not send.
func Watching(r *core.Request) (core.Key, bool) {
	switch {
	case ForRegistry(r):
		typ, prefix, _ := parseRegistry(r)
		return core.Key{Type: typ, Name: prefix + "*"}, true
	case r.Key.Type == core.FeedType:
		typ, _, _ := strings.Cut(r.Key.Name, "/")
		return core.Key{Type: typ, Name: kinds.FollowedPrefix(r.Body) + "*"}, r.Method == core.WatchMethod
	}
	return r.Key, r.Method == core.OutboxMethod && kinds.ReadsState(r.Body)
}

func (k *Keeper) serveRegistry(e *core.Execute) ([]byte, error) {
	ctx, done := context.WithTimeout(k.ctx, min(time.Duration(e.Deadline-e.Now), registryTimeout))
	defer done()
	typ, prefix, _ := parseRegistry(&e.Request)
	if e.Method == openMethod {
		return k.open(ctx, typ, prefix)
	}
	r := binenc.NewReader(e.Body)
	feed, after := r.Number(), r.Text()
	if r.Bad() {
		return nil, &core.AppError{Code: core.AppInvalid, Text: fmt.Sprintf("the message of %d bytes names no feed", len(e.Body))}
	}
	names, err := k.cluster.Keys(ctx, core.Watched{ID: feed, Type: typ, Prefix: prefix}, after)
	var answer []byte
	for _, name := range names {
		answer = binenc.Append(answer, name)
	}
	return answer, err
}

func (k *Keeper) open(ctx context.Context, typ, prefix string) ([]byte, error) {
	w, err := k.cluster.Open(ctx, typ, prefix)
	if err != nil {
		return nil, err
	}
	position, err := k.cluster.Ask(ctx, w.Feed(), kinds.FeedTail, nil)
	return append(binenc.AppendNumber(nil, w.ID), position...), err
}

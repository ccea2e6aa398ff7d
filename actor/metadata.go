package actor

import (
	"context"
	"maps"

	"chainmail/internal/actors/calls"
)

// WithMetadata returns a context that attaches name/value pairs to the calls made with it, such as
// the user on whose behalf a call is made. The pairs are merged with those already in ctx, and
// override them. The metadata of a call is limited to about 4 KiB in total.
//
// A handler reads the pairs with Metadata. They propagate to its own calls only if it passes them
// on:
//
//	ctx = actor.WithMetadata(ctx, actor.Metadata(ctx))
//
// Metadata is not authenticated: any caller can send any pairs.
func WithMetadata(ctx context.Context, pairs map[string]string) context.Context {
	if len(pairs) == 0 {
		return ctx
	}
	all := calls.ParseMetadata(calls.MetadataOf(ctx, calls.SentMetadata))
	if all == nil {
		all = pairs
	} else {
		maps.Copy(all, pairs)
	}
	return context.WithValue(ctx, calls.SentMetadata, string(calls.AppendMetadata(nil, all)))
}

// Metadata returns the names and values that came with the message whose handler is running, or nil
// if there are none. ctx is the context that the handler got.
func Metadata(ctx context.Context) map[string]string {
	return calls.ParseMetadata(calls.MetadataOf(ctx, calls.ReceivedMetadata))
}

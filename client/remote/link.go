package remote

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"chainmail"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/errorx"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	attemptTimeout = 15 * time.Second // after which another member is asked
	pollWait       = 5 * time.Second  // for which a member holds a request for a newer placement
	minAttempt     = time.Second      // the timeout of a shorter one would only hide the last answer
	retryPause     = 250 * time.Millisecond
)

// refusals are the codes of the problems that match chainmail.ErrRefused on a member.
var refusals = []string{"stale", "change-running", "unknown-member", "unknown-change", "invalid", "not-ready",
	"key-reused", "warning", "cluster-version", "bad-request"}

// link retries requests while members join and leave. Its errors match the same sentinels as those of a member.
type link struct {
	api       *api.Client
	seeds     []string
	clusterID string
	open      context.Context
	cancel    context.CancelFunc
}

func connect(ctx context.Context, client *api.Client) (*link, error) {
	ctx, done := context.WithTimeout(ctx, attemptTimeout)
	defer done()
	client.FailFast = true
	client.SkipSilent(ctx)
	p, err := api.GetPlacement.Call(ctx, client, nil)
	if err == nil && p.ClusterID == "" {
		err = chainmail.ErrNoCluster
	}
	if err != nil {
		client.Close()
		return nil, err
	}
	client.FailFast = false
	l := &link{api: client, seeds: client.Endpoints(), clusterID: p.ClusterID}
	l.open, l.cancel = context.WithCancel(context.Background())
	client.Include(p, l.seeds)
	return l, nil
}

func (l *link) close() {
	l.cancel()
	l.api.Close()
}

// placement returns the leader's placement. Unless after is 0, it first waits a while for a later revision.
func (l *link) placement(ctx context.Context, after uint64) (*membership.Placement, error) {
	query := url.Values{"current": {"true"}, "index": {strconv.FormatUint(after, 10)}, "wait": {pollWait.String()}}
	var p membership.Placement
	err := l.read(ctx, func(ctx context.Context) (err error) {
		p, err = api.GetPlacement.Query(query).Call(ctx, l.api, nil)
		return err
	})
	if err != nil {
		return nil, err
	}
	if p.ClusterID != l.clusterID {
		return nil, fmt.Errorf("%s no longer belongs to cluster %s; dial again", l.api.Endpoints()[0], l.clusterID)
	}
	l.api.Include(p, l.seeds)
	return &p, nil
}

// Await implements coordinator.Awaiter.
func (l *link) Await(ctx context.Context, met func(*membership.Placement) bool) error {
	for seen := uint64(0); ; {
		p, err := l.placement(ctx, seen)
		if err != nil && ctx.Err() != nil {
			return ctx.Err() // a poll that ctx has interrupted does not mean that there is no leader
		}
		if err != nil || met(p) {
			return err
		}
		seen = p.Revision
	}
}

// write is read for a request that changes the cluster.
func (l *link) write(ctx context.Context, request func(context.Context) error) error {
	err := l.read(api.WithOneRequest(ctx), request)
	if errors.Is(err, chainmail.ErrNoLeader) || errors.Is(err, rpc.ErrClosed) {
		return errorx.WithCause(err, rpc.ErrUnknownOutcome) // an earlier attempt may have reached a leader
	}
	return err
}

// read repeats a request until it gets a final answer, or until ctx ends.
func (l *link) read(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.open, cancel)()
	for l.open.Err() == nil {
		attempt, done := context.WithTimeout(ctx, attemptTimeout)
		l.api.SkipSilent(attempt)
		err := request(attempt)
		done()
		if err == nil {
			return nil
		}
		code := ""
		if p, ok := errors.AsType[*api.Problem](err); ok {
			code = p.Code
		}
		isUnanswered := errors.Is(err, api.ErrNoEndpoint) && !api.CertificateRefused(err) ||
			slices.Contains([]string{"no-leader", "closed", "unavailable", "unknown-outcome"}, code)
		switch {
		case isUnanswered:
			// The text only, because "closed" is about a member, and not about this client.
			err = errorx.Errorf(chainmail.ErrNoLeader, "%v", err)
		case slices.Contains(refusals, code):
			err = errorx.WithCause(err, chainmail.ErrRefused)
		}
		if !isUnanswered && code != "not-ready" {
			return err
		}
		pause := retryPause
		if end, ok := ctx.Deadline(); ok && time.Until(end) < minAttempt {
			pause = minAttempt
		}
		if !syncx.Sleep(ctx, pause) && l.open.Err() == nil {
			return errorx.WithCause(err, ctx.Err())
		}
	}
	return errorx.Errorf(rpc.ErrClosed, "remote: the Coordinator is closed")
}

package member

import (
	"context"
	"slices"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// A change of Migrate or of an index may affect only keys of which this member is no replica. It would then
// own keys and answer queries with the wrong index. So its trial includes copies of the other members: the
// witnesses of their disputes, and a bounded number of the rest.

// requestWitnesses asks a member which keys of a type have made it dispute an index. Disputes need the
// cluster version upgrade.Trials, so this does too.
var requestWitnesses = peer.Request[string, []string]{Kind: 0x6e, Name: "witnesses", From: peer.Listed}

const (
	// maxPeerCopies and maxPeerBytes bound what one pass reads of a type from all other members together.
	// Without them, each start would take as long as a listing of the whole cluster.
	maxPeerCopies = 1 << 15
	maxPeerBytes  = 32 << 20
	// peerTrialTimeout is how long one of these requests may take. A silent member must not keep this one
	// from starting, and its keys have other replicas.
	peerTrialTimeout = time.Second
)

// answerWitnesses answers requestWitnesses.
func (t *trial) answerWitnesses(_ context.Context, typ string) (keys []string, _ error) {
	return t.findings().witnesses[typ], nil
}

// tryPeers tries copies of the other members, for the types of which this member does not store all keys.
func (t *trial) tryPeers(f *host.Findings, p *membership.Placement) {
	var mu sync.Mutex // guards f
	for _, d := range t.types() {
		if membership.In(p.Base, t.ID) && len(p.Base) <= p.Count(d.Name) {
			continue
		}
		compare := func(x protocol.ListedCopy) {
			mu.Lock()
			defer mu.Unlock()
			f.Compare(d, x.Name, protocol.NewPages(x.Pages))
		}
		var wg sync.WaitGroup
		for _, m := range p.Members {
			if m.ID != t.ID && !m.Down && membership.In(p.Base, m.ID) {
				wg.Go(func() { t.readPeer(p, m.ID, d.Name, compare) })
			}
		}
		wg.Wait()
	}
}

// readPeer calls f with the witnesses of a member, and then with its first copies of a type. It ends at the
// first request that fails.
func (t *trial) readPeer(p *membership.Placement, member, typ string, f func(protocol.ListedCopy)) {
	witnesses, err := t.askWitnesses(p, member, typ)
	if err != nil {
		return
	}
	others := allBut(p, member)
	bytesLeft := maxPeerBytes / len(p.Base)
	read := func(prefix, after string, limit int) (protocol.Listing, error) {
		q := protocol.CopyQuery{Index: protocol.ByName, Type: typ, Prefix: prefix, After: after, Limit: limit, Without: others}
		page, err := askPeer(t.ctx, func(ctx context.Context) (protocol.Listing, error) {
			return t.Scanner.CopiesAt(ctx, member, q)
		})
		for _, x := range page.Copies {
			bytesLeft -= x.Bytes
			f(x)
		}
		return page, err
	}
	// The member that has named this one's witnesses may be down, but their keys have other replicas.
	for _, key := range slices.Concat(witnesses, t.findings().witnesses[typ]) {
		if _, err := read(key, "", 1); err != nil { // a key is the first with its name as a prefix
			return
		}
	}
	page := protocol.Listing{More: true}
	for left := maxPeerCopies / len(p.Base); err == nil && page.More && left > 0 && bytesLeft > 0; left -= len(page.Copies) {
		page, err = read("", page.Next, min(left, trialPage))
	}
}

// askWitnesses returns the keys of a type that have made a member dispute an index.
func (t *trial) askWitnesses(p *membership.Placement, member, typ string) ([]string, error) {
	isDisputed := func(s membership.BuildState) bool {
		return s.Build.Type == typ && slices.Contains(s.DisputedBy, member)
	}
	if !slices.ContainsFunc(p.Builds, isDisputed) {
		return nil, nil
	}
	return askPeer(t.ctx, func(ctx context.Context) ([]string, error) { return requestWitnesses.Call(ctx, t.To(member), typ) })
}

// askPeer repeats a request until it succeeds or peerTrialTimeout has passed. Just after its registration, a
// member may not know the addresses of the others yet.
func askPeer[A any](ctx context.Context, ask func(context.Context) (A, error)) (A, error) {
	ctx, done := context.WithTimeout(ctx, peerTrialTimeout)
	defer done()
	for {
		answer, err := ask(ctx)
		if err == nil || !syncx.Sleep(ctx, pollInterval) {
			return answer, err
		}
	}
}

// allBut returns the other members. As protocol.CopyQuery.Without, they make a member list all its pages.
func allBut(p *membership.Placement, member string) (others []string) {
	for _, m := range p.Members {
		if m.ID != member {
			others = append(others, m.ID)
		}
	}
	return others
}

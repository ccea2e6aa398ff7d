package member

import (
	"cmp"
	"context"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
	"chainmail/ring"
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
	// maxReindexes and reindexPause give the earlier program a second to take a key from a canary.
	maxReindexes = 10
	reindexPause = 100 * time.Millisecond
)

// answerWitnesses answers requestWitnesses.
func (t *trial) answerWitnesses(_ context.Context, typ string) (keys []string, _ error) {
	return t.result.Load().witnesses[typ], nil
}

// tryPeers tries copies of the other members, for the types of which this member does not store all keys.
func (t *trial) tryPeers(f *host.Findings, p *membership.Placement) {
	for _, d := range t.types() {
		if membership.In(p.Base, t.ID) && len(p.Base) <= p.Count(d.Name) {
			continue
		}
		read := func(_ context.Context, m ring.Member) ([]protocol.ListedCopy, error) {
			return t.readPeer(p, m.ID, d.Name)
		}
		isTried := map[string]bool{} // several members list each key
		for _, answer := range syncx.FanOut(t.ctx, p.Base, read) {
			for _, x := range answer.Value {
				if at, _ := t.Reporter.Locate(d.Name, x.Name); !isTried[x.Name] && !slices.Contains(at.Replicas, t.ID) {
					isTried[x.Name] = true
					t.tryCopy(f, protocol.Key{Type: d.Name, Name: x.Name}, x.Pages)
				}
			}
		}
	}
}

// readPeer returns the witnesses of another member that is up, and then its first copies of a type. It ends at
// the first request that fails.
func (t *trial) readPeer(p *membership.Placement, member, typ string) (copies []protocol.ListedCopy, err error) {
	if m, _ := p.Member(member); member == t.ID || m.Down {
		return nil, nil
	}
	var witnesses []string
	if len(p.DisputesOf(member)) > 0 {
		witnesses, err = askPeer(t.ctx, func(ctx context.Context) ([]string, error) { return requestWitnesses.Call(ctx, t.To(member), typ) })
	}
	// The member that has named this one's witnesses may be down, but their keys have other replicas.
	for _, key := range slices.Concat(witnesses, t.result.Load().witnesses[typ]) {
		// A key is the first with its name as a prefix.
		witness, err := t.copiesAt(member, protocol.CopyQuery{Type: typ, Prefix: key, Limit: 1})
		if err != nil {
			return copies, err
		}
		copies = append(copies, witness.Copies...)
	}
	page := protocol.Listing{More: true}
	for bytes := 0; err == nil && page.More && len(copies) < maxPeerCopies/len(p.Base) && bytes < maxPeerBytes/len(p.Base); {
		page, err = t.copiesAt(member, protocol.CopyQuery{Type: typ, After: page.Next, Limit: trialPage})
		copies = append(copies, page.Copies...)
		for _, x := range page.Copies {
			bytes += x.Bytes
		}
	}
	return copies, err
}

// reindex has the owner of a key write its entries in a ready build again, and reports whether this member need
// not dispute them. They may come from a canary whose change no earlier state has shown. If the owner still runs
// it, the earlier program reports a dispute for it, and the next owner corrects the key.
func (t *trial) reindex(f *host.Findings, k protocol.Key, pages []protocol.Page, b membership.Build) bool {
	ctx, done := context.WithTimeout(t.ctx, requestTimeout)
	defer done()
	d := t.types()[k.Type]
	var incumbent uint32
	for suspect, left := "", maxReindexes; left > 0 && ctx.Err() == nil; left-- {
		p := t.Placement()
		at, _ := t.Reporter.Locate(k.Type, k.Name)
		owner, _ := p.Member(at.Owner)
		incumbent = membership.Incumbent(p, k.Type, at.Replicas)
		// A new program that is starting may not have found the difference yet. It would convert key after key.
		mayConvert := owner.Phase == membership.Serving || incumbent != 0 && (incumbent == t.Code || incumbent == owner.Code)
		if s := p.BuildOf(b.Type, b.Index); s.Build != b || s.IsRebuilding || !t.IsListedIn(p) || !mayConvert {
			return false
		}
		convertErr := d.Convert(ctx, t.Caller, k.Name)
		page, err := t.copiesAt(owner.ID, protocol.CopyQuery{Type: k.Type, Prefix: k.Name, Limit: 1})
		differs := func(x protocol.ListedCopy) bool {
			// A copy may be too large for a listing.
			if len(x.Pages) == 0 && t.Engine.With(t.ctx, k, func(c *core.Core) { _, x.Pages = c.State(k) }) != nil {
				return true
			}
			return x.Name == k.Name && slices.Contains(f.Try(d, k.Name, protocol.NewPages(x.Pages)), b)
		}
		if err == nil && !slices.ContainsFunc(page.Copies, differs) {
			return true
		}
		isConfirmed := cmp.Or(err, convertErr) == nil && owner.ID == suspect
		if isConfirmed && (owner.ID == t.ID || owner.Code == t.Code) { // the function is not deterministic
			return false
		}
		if isConfirmed && (incumbent == t.Code || incumbent == 0 && membership.Senior(p, k.Type, at.Replicas) == t.ID) {
			_ = t.report(membership.Trial{Member: owner.ID, Start: owner.Start, Disputes: append(p.DisputesOf(owner.ID), b)})
		}
		suspect = owner.ID // one attempt proves nothing, because the call may have gone to the former owner
		syncx.Sleep(ctx, reindexPause)
	}
	// The key may be unavailable. A dispute would make the canary win, so the next round tries again.
	if incumbent == t.Code {
		t.noteWritten(k, pages, 0)
	}
	return incumbent == t.Code
}

// isRefuted reports whether the witnesses of some dispute in f can be corrected now. That was not so before this
// process had registered, or while a canary owned them.
func (t *trial) isRefuted(f *host.Findings) bool {
	return slices.ContainsFunc(f.Report().Disputes, func(b membership.Build) bool {
		again := t.Host.NewFindings()
		staysWrong := func(key string) bool { return !t.reindex(again, protocol.Key{Type: b.Type, Name: key}, nil, b) }
		return !slices.ContainsFunc(f.Witnesses[b.Type], staysWrong)
	})
}

// copiesAt lists the copies of a member by name, with their pages.
func (t *trial) copiesAt(member string, q protocol.CopyQuery) (protocol.Listing, error) {
	q.Index = protocol.ByName
	q.Without = allBut(t.Placement(), member)
	return askPeer(t.ctx, func(ctx context.Context) (protocol.Listing, error) { return t.Scanner.CopiesAt(ctx, member, q) })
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

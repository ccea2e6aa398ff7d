package host

import (
	"context"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/calls"
)

// Claims protect only the values that keys have claimed. The existing keys have not done so when an
// index has just been added or renamed, or when Migrate is about to change their values. So until a
// member has seen that all keys have their claims, it also looks each new value up in the index. That
// query is unavailable while the index is behind, and so is the write.
//
// The query needs only majorities. So it misses a write that ran before the index was enforced and
// has not reached a majority yet. If that write commits later, BuildIndexes reports the duplicate.

// Scanner queries a secondary index on all members, without permissions or interceptors.
// *report.Reporter implements it.
type Scanner interface {
	Scan(ctx context.Context, q calls.ListQuery) (admin.ListPage, error)
}

const (
	// lookupTimeout is how long a write waits for an index before its caller has to send it again. It
	// is short, because the index may be waiting for the key that the write keeps busy.
	lookupTimeout = 500 * time.Millisecond
	// confirmTimeout is how long a member waits for the others to confirm that all keys have claims.
	confirmTimeout = 3 * time.Second
)

// checkConstraints returns an error unless this member knows which unique indexes of the key's type are
// enforced, and has all of them.
func checkConstraints(i *instance, e *protocol.Execute, p *membership.Placement) error {
	for _, c := range p.Constraints {
		if c.Type != i.d.Name {
			continue
		}
		// Such a member owns no keys, but the handler may have begun before the index was enforced.
		if x := i.d.Index(c.Index); x == nil || !x.IsUnique {
			return protocol.Errorf(protocol.AppRetry, "member %s cannot write %s, because its program lacks the unique "+
				"index %s; see: cluster index status", i.h.cfg.Caller.Self, i.key, c.Index)
		}
	}
	if p.Version >= e.Version {
		return nil
	}
	// The engine has a newer placement than p, which may enforce more indexes.
	for _, x := range i.d.indexes {
		if _, isEnforced := p.Constraints.Get(i.d.Name, x.Name); x.IsUnique && !isEnforced {
			return protocol.Errorf(protocol.AppRetry, "the owner of %s does not know version %d yet", i.key, e.Version)
		}
	}
	return nil
}

// haveConstraintsChanged reports whether a write that was checked against the placement before must
// be checked again, because now enforces another index of the type, or another schema version.
func haveConstraintsChanged(typ string, before, now *membership.Placement) bool {
	hasNewSchema := now.Schemas[typ] != before.Schemas[typ]
	return slices.ContainsFunc(now.Constraints, func(c membership.Constraint) bool {
		return c.Type == typ && (hasNewSchema || !slices.Contains(before.Constraints, c))
	})
}

// unindexedTerms returns the terms of the unique values that the key already has, but that are not
// indexed yet. They are not new, so a write that keeps them need not wait for the index.
func unindexedTerms(i *instance, e *protocol.Execute) (terms []string) {
	for _, x := range i.d.indexes {
		if !x.IsUnique || !protocol.IndexSetOf(e.State).IsMissing(x.termsMark()) {
			continue
		}
		values, _ := i.valuesOf(x) // addTerms reports the error, unless the write removes its cause
		for _, value := range values {
			terms = append(terms, protocol.Term(x.Name, value))
		}
	}
	return terms
}

// checkUnclaimed returns an error if another key has a value without a claim, or may have it.
func checkUnclaimed(ctx context.Context, i *instance, p *membership.Placement, x *Index, value string) error {
	c, _ := p.Constraints.Get(i.d.Name, x.Name)
	// Claims suffice only in the cluster's schema version, because Migrate may change values.
	// If the engine has a newer placement than p, that version may have changed.
	hasClusterSchema := p.Schemas[c.Type] == x.schema && p.Version >= Current(ctx).e.Version
	if _, isClaimed := i.h.claimed.Load(c); isClaimed && hasClusterSchema {
		return nil
	}
	ctx, done := context.WithTimeout(ctx, lookupTimeout)
	defer done()
	// The key itself may be one hit, if its last write is not committed yet.
	q := calls.ListQuery{Type: c.Type, Index: x.Name, Schema: x.schema, From: value, To: value, Limit: 2}
	for {
		page, err := i.h.Scanner.Scan(ctx, q)
		if err != nil {
			return protocol.Errorf(protocol.AppRetry, "%s cannot take a new value until the unique index %s has all keys "+
				"in the cluster's schema version; see: cluster index status", i.key, x.Name)
		}
		for _, hit := range page.Items {
			if _, key := protocol.SplitEntry(hit.Key); key != i.key.Name {
				return duplicateError(i.key, x)
			}
			q.After = hit.Key
		}
		if !page.More {
			return nil
		}
	}
}

// confirmClaims asks the members whether all keys have claimed their values in the enforced indexes
// of d, unless that is known. It stays true, because each later write claims its values.
func (h *Host) confirmClaims(ctx context.Context, p *membership.Placement, d *Type, counter IndexCounter) {
	ctx, done := context.WithTimeout(ctx, confirmTimeout)
	defer done()
	for _, x := range d.indexes {
		c, isEnforced := p.Constraints.Get(d.Name, x.Name)
		_, isKnown := h.claimed.Load(c)
		if !isEnforced || isKnown || counter.Unindexed(d.Name, x.Mark()) > 0 {
			continue
		}
		q := calls.ListQuery{Type: d.Name, Index: x.Name, Schema: x.schema, NeedsClaims: true}
		if _, err := h.Scanner.Scan(ctx, q); err == nil {
			h.claimed.Store(c, true)
		}
	}
}

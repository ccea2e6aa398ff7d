package founding

import (
	"cmp"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

const (
	// maxClaimBytes bounds the claims that are sorted in memory. Each counts with claimOverhead more than its texts.
	maxClaimBytes = 16 << 20
	claimOverhead = 160
	// maxFilterBytes bounds a tokenFilter. With 50 million claims, one in six then costs a read of the store.
	maxFilterBytes = 32 << 20
)

// claim is the claim of a unique value, which a snapshot does not contain.
type claim struct {
	at            protocol.Position
	number        int // its place in the batch before that is sorted
	holder, token string
}

// claimBatch holds this member's claims until they are sorted and written.
type claimBatch struct {
	all     []claim
	bytes   int
	written tokenFilter // the tokens of all claims written so far; saves a tenth of the row bulk/found/unique
}

// tokenFilter is a Bloom filter with one hash function.
type tokenFilter []byte

// add adds a token, and reports whether it may have been added before.
func (f tokenFilter) add(token uint64) bool {
	cell, bit := &f[token/8%uint64(len(f))], byte(1)<<(token%8)
	wasSet := *cell&bit != 0
	*cell |= bit
	return wasSet
}

// addClaims notes this member's claims of a key that keeps its entries.
func (l *loader) addClaims(k protocol.Key, saved snapshot.Key) error {
	set, keepsEntries := l.converter.keepsEntries(saved)
	if !keepsEntries {
		return nil
	}
	for page, token := range saved.Pages {
		term, isTerm := strings.CutPrefix(page, protocol.TermPrefix)
		if !isTerm || len(token) == 0 {
			continue
		}
		index, _ := protocol.ParseTerm(term)
		key := host.ClaimKey(k.Type, term)
		if at := key.Token(); set.Has(index+protocol.ClaimedSuffix) && l.isOwn(key, at) {
			l.claims.all = append(l.claims.all, claim{at: protocol.Position{At: uint64(at), Key: key},
				number: len(l.claims.all), holder: k.Name, token: string(token)})
			l.claims.bytes += len(key.Name) + len(k.Name) + claimOverhead
		}
	}
	if l.claims.bytes < maxClaimBytes {
		return nil
	}
	return l.writeClaims()
}

// writeClaims writes the claims so far. After a declared loss, two keys may have a token for one value. The first
// in the snapshot then gets the claim, on each founder, wherever its batches end.
func (l *loader) writeClaims() error {
	if err := l.out.flush(); err != nil {
		return err
	}
	batch := &l.claims
	if batch.written == nil && len(batch.all) > 0 {
		batch.written = make(tokenFilter, min(1+2*l.p.Founding.Plan.Entries, maxFilterBytes))
	}
	slices.SortFunc(batch.all, func(a, b claim) int { return cmp.Or(a.at.Compare(b.at), a.number-b.number) })
	out := *l.out
	for _, c := range slices.CompactFunc(batch.all, func(a, b claim) bool { return a.at == b.at }) {
		out.mayExist = batch.written.add(c.at.At) || l.out.mayExist
		changes, err := host.ClaimPages(c.holder, c.token)
		if err == nil {
			err = out.add(c.at.Key, ring.Token(c.at.At), pagesOf(changes))
		}
		if err != nil {
			return err
		}
	}
	batch.all = batch.all[:0]
	batch.bytes = 0
	return out.flush()
}

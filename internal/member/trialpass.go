package member

import (
	"maps"
	"slices"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/ring"
)

// copiesPerSeek is how many copies a scan of the store passes in the time that it takes to read one by its name.
const copiesPerSeek = 10

// trialPass tries each copy that a member stores of the types that need a trial.
type trialPass struct {
	*trial
	findings *host.Findings
	elapsed  time.Duration
}

// tryAll makes a pass, and returns how long that has taken.
func (t *trial) tryAll(f *host.Findings) (elapsed time.Duration, err error) {
	pass := &trialPass{trial: t, findings: f}
	totals, keys := t.Store.Totals(), 0
	for name := range t.types() {
		keys += totals.Types[name].Keys
	}
	// The order of the store saves a fifth of the row bulk/found/indexed, and more of bulk/found/unique.
	if keys*copiesPerSeek >= totals.Copies {
		err = pass.runByToken()
	} else {
		err = pass.runByName()
	}
	return pass.elapsed, err
}

func (p *trialPass) runByToken() error {
	types := slices.Collect(maps.Keys(p.types()))
	for shard := range protocol.Shards {
		for next, isDone := (protocol.Position{}), false; !isDone; {
			began := time.Now()
			var copies []core.HashedCopy
			err := p.Engine.Do(p.ctx, shard, func(c *core.Core) {
				next, isDone = c.HashedCopies(types, next, ^ring.Token(0), func(x core.HashedCopy) bool {
					if p.types()[x.Key.Type] != nil {
						copies = append(copies, x)
					}
					return len(copies) < trialPage
				})
			})
			if err != nil {
				return err
			}
			for _, x := range copies {
				if protocol.Summarize(protocol.CopyMeta{Stamp: x.Stamp}, 0, protocol.NewPages(x.Pages)).IsListed {
					p.tryLatest(x.Key, x.Pages)
				}
			}
			p.endPage(began)
		}
	}
	return nil
}

func (p *trialPass) runByName() (err error) {
	others := allBut(p.Placement(), p.ID)
	for typ := range p.types() {
		for page := (protocol.Listing{More: true}); page.More; {
			began := time.Now()
			q := protocol.CopyQuery{Index: protocol.ByName, Type: typ, After: page.Next, Limit: trialPage, Without: others}
			if page, err = p.Engine.Copies(p.ctx, q); err != nil {
				return err
			}
			for _, x := range page.Copies {
				p.tryLatest(protocol.Key{Type: typ, Name: x.Name}, x.Pages)
			}
			p.endPage(began)
		}
	}
	return nil
}

// tryLatest tries the pages that were read of a copy, or those that were written to it during the pass.
func (p *trialPass) tryLatest(k protocol.Key, pages []protocol.Page) {
	p.mu.Lock()
	if written, isWritten := p.written[k]; isWritten { // they may be newer, and need no second trial
		pages = written
		delete(p.written, k)
	}
	p.mu.Unlock()
	p.tryCopy(p.findings, k, pages)
}

func (p *trialPass) endPage(began time.Time) {
	// A long pass must not cause the next one. But it must end even if writes are faster than their trial.
	p.mu.Lock()
	isUrgent := p.writtenBytes > maxWrittenBytes/2 && !p.hasDropped
	p.mu.Unlock()
	if isUrgent {
		p.tryWritten(p.findings)
	}
	p.elapsed += min(time.Since(began), host.MaxPageTime)
}

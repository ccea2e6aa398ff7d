package scan

import (
	"context"
	"hash/crc32"
	"maps"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// This file has both sides of the request with which a snapshot reads a run; see package snapshot.

const (
	// minRunCopies is the size of a bucket from which its runs are listed. Each takes a page of its own, which
	// for fewer records would cost more than it saves.
	minRunCopies = 256
	// runPageCopies is about how many copies a member reads for a page of a run. Once it has, it ends the page at
	// one in boundaryOdds names. So replicas mostly choose the same end, although they differ by a few copies.
	runPageCopies = 8 << 10
	boundaryOdds  = 512
	// maxRunPageBytes bounds the pages that a member reads for an answer.
	maxRunPageBytes = 16 << 20
	// runStepCopies bounds how long a shard's calls wait for that read.
	runStepCopies = 256
)

// mayListRuns reports whether the runs of a bucket are listed, given the members' sums of it.
func (s *snapshotRead) mayListRuns(b snapshot.Bucket, held []bucketSum) bool {
	if run, isRecord := snapshot.RunOf(s.after.Key); isRecord && snapshot.BucketOf(run.Token) == b {
		return false // the previous page has sent some records of that run
	}
	return s.query.ListsRuns && slices.ContainsFunc(held, func(x bucketSum) bool { return x.copies >= minRunCopies })
}

// noteRuns adds the runs among the copies of a bucket. confirm returns those of the members' sums that count.
func (s *snapshotRead) noteRuns(copies []*hashedCopy, confirm func(snapshot.RunID, []bucketSum) []bucketSum) {
	held := map[snapshot.RunID][]bucketSum{}
	for _, x := range copies {
		if x.isRun && slices.Contains(s.attempt.types, protocol.Key{Type: x.run.Type}.Actor().Type) {
			held[x.run] = append(held[x.run], bucketSum{member: x.member, group: x.group, sum: x.hash})
		}
	}
	for id, sums := range held {
		run := snapshot.Run{RunID: id}
		sources := confirm(id, sums)
		if len(sources) > 0 && !slices.ContainsFunc(sources, func(x bucketSum) bool { return x.sum.IsZero() }) {
			run.Fingerprint = fingerprintOf(sources)
		}
		s.runs = append(s.runs, run)
	}
}

// addRuns adds the runs to a page whose end is final.
func (s *snapshotRead) addRuns(page *snapshot.Page) {
	page.Runs = slices.DeleteFunc(s.runs, func(r snapshot.Run) bool { return s.endsBefore(r.End()) })
	slices.SortFunc(page.Runs, func(a, b snapshot.Run) int { return a.Compare(b.RunID) })
	if len(page.Runs) > 0 {
		page.Now = uint64(s.attempt.now)
	}
}

// confirmedAt returns the sources among some members' sums of a run's records. There are none if no majority agrees.
func (c *listAttempt) confirmedAt(run snapshot.RunID, held []bucketSum) []bucketSum {
	p := planner{attempt: c}
	p.addSources(protocol.TokenRange{First: run.Token, Last: run.Token}, held)
	return p.sources
}

// readRun returns a page of a run. Its records are decided one by one, like those of a disputed bucket.
func (s *snapshotRead) readRun(ctx context.Context) (page snapshot.Page, _ error) {
	c := s.attempt
	run := snapshot.RunID{Token: ring.Token(s.after.At), Type: s.after.Key.Type}
	c.types = []string{s.after.Key.Actor().Type}
	s.buckets = []*bucketPlan{{bucket: snapshot.BucketOf(run.Token)}}
	s.last = run.End()
	ids, err := s.askForRun(ctx, run)
	if err != nil {
		return page, err
	}
	var copies []*hashedCopy
	for _, id := range ids {
		copies = append(copies, c.answers[id].buckets.copies...)
	}
	s.noteKeys(c, copies)
	digestsEnd := s.last
	keys, err := s.completeKeys(ctx)
	if err != nil {
		return page, err
	}
	page.Keys = slices.DeleteFunc(keys, s.isOmitted)
	page.More = s.endsBefore(run.End())
	page.Next = s.cursor()
	if s.last != digestsEnd {
		return page, nil // the next page would count some records again
	}
	for i := range s.query.Kept {
		var held []bucketSum
		for _, id := range ids {
			held = append(held, bucketSum{member: id, sum: c.answers[id].buckets.digests[i]})
		}
		if sources := c.confirmedAt(run, held); len(sources) > 0 {
			page.Digests = append(page.Digests, snapshot.PartDigest{Part: i, Digest: totalOf(sources)})
		}
	}
	return page, nil
}

// askForRun stores the answers of a run's replicas in the attempt, and returns who has sent them. It shortens the
// page to what all of them cover.
func (s *snapshotRead) askForRun(ctx context.Context, run snapshot.RunID) (ids []string, _ error) {
	r, c := s.scanner, s.attempt
	isPinned := c.placement.Count(run.Type) == membership.Pinned
	isOther := func(id string) bool {
		return !isPinned && !slices.Contains(slices.Concat(c.replicaSetsAt(run.Type, run.Token)...), id)
	}
	ids, _ = r.membersToAsk(c)
	ids = slices.DeleteFunc(ids, isOther)
	// The digests of two members are comparable only if they end with the same key. So those that have gone
	// beyond the end of the page are asked again.
	isBeyond := func(id string) bool {
		list := &c.answers[id].buckets
		return list.last != s.last && slices.ContainsFunc(list.digests, func(x protocol.Sum) bool { return !x.IsZero() })
	}
	for asked := ids; ; {
		if err := r.askEach(ctx, c, asked, s.readRunOf); err != nil {
			return nil, err
		}
		counts := func(id string, gains bool) bool { return c.countsInQuorum(id, gains) || isOther(id) }
		if err := c.checkMajorities(counts); err != nil {
			r.unresponsive.Clear() // the skipped members are needed after all
			return nil, err
		}
		ids = slices.Sorted(maps.Keys(c.answers))
		for _, id := range ids {
			s.endAt(c.answers[id].buckets.last)
		}
		asked = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !isBeyond(id) })
		if len(asked) == 0 {
			return ids, nil
		}
		for _, id := range asked {
			delete(c.answers, id)
		}
	}
}

// readRunOf returns a member's answer for the page.
func (s *snapshotRead) readRunOf(ctx context.Context, member string) (*copyList, error) {
	q := runQuery{From: s.after, Last: s.last, Kept: s.query.Kept}
	if q.From.Key.Name != "" {
		q.From.Key.Name += "\x00" // the next possible key
	}
	answer, err := requestRun.Call(ctx, s.scanner.Peers.To(member), q)
	if err != nil {
		return nil, err
	}
	if len(answer.Digests) != len(q.Kept) || s.endsBefore(answer.Last) {
		return nil, errBadRequest
	}
	list := answer.newCopyList()
	list.buckets = bucketList{last: answer.Last, digests: answer.Digests}
	for _, x := range answer.Copies {
		list.buckets.copies = append(list.buckets.copies, x.decode(member))
	}
	return list, nil
}

// runQuery asks a member for its records in one run, from one position to another, inclusive.
type runQuery struct {
	From, Last protocol.Position
	Kept       []snapshot.Span
}

type runAnswer struct {
	answerHead
	Last    protocol.Position // the answer covers no key after it
	Copies  []rangeCopy       // the records in none of the kept parts
	Digests []protocol.Sum    // for each of those parts
}

// localRun answers requestRun.
func (r *Scanner) localRun(ctx context.Context, q runQuery) (out runAnswer, _ error) {
	if q.From.At != q.Last.At || len(q.Kept) > snapshot.MaxKeptParts {
		return out, errBadRequest
	}
	out.Last = q.Last
	out.Digests = make([]protocol.Sum, len(q.Kept))
	var copies, readBytes, size int
	add := func(x core.HashedCopy) (hasCapacity bool) {
		const isBackup = true
		record := snapshot.Key{Type: x.Key.Type, Key: x.Key.Name, Pages: packPages(x.Pages, isBackup).unpack()}
		switch i, isKept := snapshot.FindSpan(q.Kept, record); {
		case len(record.Pages) == 0: // a tombstone
		case isKept:
			out.Digests[i] = out.Digests[i].Xor(snapshot.RecordDigest(record))
		default:
			var sent rangeCopy
			sent, size = newRangeCopy(x, size)
			out.Copies = append(out.Copies, sent)
		}
		copies++
		readBytes += snapshot.Size(record)
		isBoundary := copies >= runPageCopies && crc32.ChecksumIEEE([]byte(x.Key.Name))%boundaryOdds == 0
		return !isBoundary && copies < 2*runPageCopies && readBytes < maxRunPageBytes && size < chunkBytes
	}
	var reads []protocol.FillState
	for next, isDone := q.From, false; !isDone; {
		var step []core.HashedCopy // they are hashed outside the core
		token := ring.Token(next.At)
		err := r.Engine.Do(ctx, snapshot.BucketOf(token).Shard(), func(c *core.Core) {
			isPastEnd := false
			next, isDone = c.HashedCopies([]string{q.From.Key.Actor().Type}, next, token, func(x core.HashedCopy) bool {
				isPastEnd = q.Last.Compare(protocol.Position{At: uint64(token), Key: x.Key}) < 0
				if !isPastEnd {
					step = append(step, x)
				}
				return !isPastEnd && len(step) < runStepCopies
			})
			isDone = isDone || isPastEnd
			reads = append(reads, c.FillState())
		})
		if err != nil {
			return out, err
		}
		if i := slices.IndexFunc(step, func(x core.HashedCopy) bool { return !add(x) }); i >= 0 {
			out.Last.Key = step[i].Key
			break
		}
	}
	out.answerHead = r.headOf(reads)
	return out, nil
}

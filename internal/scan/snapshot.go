package scan

import (
	"context"
	"fmt"
	"math"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/ring"
	"chainmail/rpc"
)

// maxSavedTypes bounds the types in a query, because the engine's workers search them. It is twice
// the number that a member may have.
const maxSavedTypes = 2048

// ReadSnapshot returns the next keys of a snapshot, in token order. It is complete in the same way
// as List, and fails like it.
func (r *Scanner) ReadSnapshot(ctx context.Context, q raw.SnapshotQuery) (raw.SnapshotPage, error) {
	for {
		page, err := r.ReadChanges(ctx, snapshot.NewQuery(q, nil))
		if err != nil || len(page.Keys) > 0 || !page.More {
			return page.SnapshotPage, err
		}
		q.From = page.Next
	}
}

// ReadChanges is like ReadSnapshot, but skips the buckets that still have the fingerprints in q. Its
// page may have no keys.
//
// A copy is committed if a majority of complete replicas has it; see listAttempt.agreed. If such a
// majority has the same sum of a bucket, that holds for all its copies, so one replica sends them.
// The other buckets are read from all members, and decided key by key.
func (r *Scanner) ReadChanges(ctx context.Context, q snapshot.Query) (page snapshot.Page, err error) {
	failure := rpc.Error{Type: "*", Key: "*", Method: "snapshot"}
	q.Types = slices.Compact(slices.Sorted(slices.Values(q.Types)))
	if failure.Text = checkQuery(q); failure.Text != "" {
		failure.Class = rpc.ErrRejected
		return page, &failure
	}
	err = r.read(ctx, q, failure, func(ctx context.Context, s *snapshotRead) (err error) {
		if q.IsRun {
			page, err = s.readRun(ctx)
		} else {
			page, err = s.run(ctx)
		}
		return err
	})
	return page, err
}

// read calls attempt with a new snapshotRead for q, as often as retry does.
func (r *Scanner) read(ctx context.Context, q snapshot.Query, failure rpc.Error, attempt func(context.Context, *snapshotRead) error) error {
	return r.retry(ctx, failure, func(ctx context.Context, try int) error {
		c, err := r.newListAttempt(try, q.Types...)
		if err != nil {
			return err
		}
		// Members answer at this version. Before the snapshot's, they would still accept the
		// writes of owners that save no pre-images.
		if c.placement.Version < q.Snapshot {
			return retryLater("member %s does not know snapshot %d yet", r.ID, q.Snapshot)
		}
		if len(c.types) == 0 {
			c.types = StoredTypes(c.placement)
		}
		s := snapshotRead{scanner: r, attempt: c, query: q, try: try}
		s.after = snapshot.PositionAt(q.From)
		s.last = endOf(q.Last)
		return attempt(ctx, &s)
	})
}

// checkQuery returns what is wrong with a query, or "".
func checkQuery(q snapshot.Query) string {
	_, isRecord := snapshot.RunOf(snapshot.PositionAt(q.From).Key)
	switch {
	case len(q.Types) > maxSavedTypes:
		return fmt.Sprintf("the query names %d types; name at most %d", len(q.Types), maxSavedTypes)
	case len(q.Kept) > snapshot.MaxKeptParts:
		return fmt.Sprintf("the query keeps %d parts; keep at most %d", len(q.Kept), snapshot.MaxKeptParts)
	case q.IsRun && !isRecord:
		return fmt.Sprintf("the type %q has no runs; name one that a page has listed", q.From.Type)
	}
	return ""
}

// snapshotRead is one attempt to read a page of a snapshot.
type snapshotRead struct {
	scanner *Scanner
	attempt *listAttempt
	query   snapshot.Query
	try     int

	// The page has the keys in (after, last]. Each step may shorten it. The bounds are not tokens,
	// because callers can compute any number of keys with the same token.
	after, last protocol.Position
	buckets     []*bucketPlan // one for each bucket in which some member has copies; sorted
	keys        []foundKey
	runs        []snapshot.Run // in any order
}

// endOf returns a position after all keys with token t, and before all later ones.
func endOf(t ring.Token) protocol.Position {
	if t == math.MaxUint64 {
		return protocol.Position{At: uint64(t), Key: protocol.Key{Type: "\xff"}} // above all types
	}
	return protocol.Position{At: uint64(t) + 1}
}

// endAt shortens the page so that it has no key after p.
func (s *snapshotRead) endAt(p protocol.Position) {
	if s.endsAfter(p) {
		s.last = p
	}
}

func (s *snapshotRead) endsAfter(p protocol.Position) bool { return p.Compare(s.last) < 0 }

func (s *snapshotRead) endsBefore(p protocol.Position) bool { return s.last.Compare(p) < 0 }

// foundKey is a key that may exist. If a majority agrees on its copy, agreed is that copy and member
// has it; see listAttempt.agreed.
type foundKey struct {
	position protocol.Position
	agreed   replicaCopy
	member   string
}

func (s *snapshotRead) run(ctx context.Context) (page snapshot.Page, err error) {
	if err := s.compareSums(ctx); err != nil {
		return page, err
	}
	page.Unchanged = make([]snapshot.Bucket, 0, len(s.buckets))
	for _, plan := range s.buckets {
		if plan.isUnchanged {
			page.Unchanged = append(page.Unchanged, plan.bucket)
		}
	}
	if err := s.readConfirmed(ctx); err != nil {
		return page, err
	}
	// This comes second, because readConfirmed may find more buckets to be disputed.
	if err := s.readDisputed(ctx); err != nil {
		return page, err
	}
	page.Keys, err = s.completeKeys(ctx)
	// Keys save pre-images only for a snapshot that was begun with BeginSnapshot. Others have ID 0.
	if err == nil && s.query.Snapshot != 0 {
		err = s.applyPreImages(ctx, &page)
	}
	if err != nil {
		return snapshot.Page{}, err
	}
	// Records follow their actor. The next page reads them later, and so finds all that it has moved.
	hasSkippedPreImage := func(k snapshot.Key) bool { return dedup.HasSkippedPreImage(k.Pages, s.query.Snapshot) }
	if i := slices.IndexFunc(page.Keys, hasSkippedPreImage); i >= 0 {
		s.endAt(snapshot.Position(page.Keys[i]))
	}
	s.keepUnchangedWhole(page.Unchanged)
	page.Keys = slices.DeleteFunc(page.Keys, s.isOmitted)
	page.Fingerprints = make([]snapshot.Fingerprint, 0, len(s.buckets))
	for _, plan := range s.buckets {
		// The two parts of a bucket that is cut may be from different moments.
		isWhole := s.after.Compare(plan.bucket.Start()) <= 0 && !s.endsBefore(endOf(plan.bucket.Tokens().Last))
		if f := plan.fingerprint; f != nil && isWhole {
			page.Fingerprints = append(page.Fingerprints, *f)
		}
	}
	s.addRuns(&page)
	// Query.Last bounds only this page. The snapshot goes on to the last token.
	page.More = s.endsBefore(endOf(math.MaxUint64))
	page.Next = s.cursor()
	return page, nil
}

// isOmitted reports whether a key does not exist, or a later step has ended the page before it.
func (s *snapshotRead) isOmitted(k snapshot.Key) bool {
	return len(k.Pages) == 0 || s.endsBefore(snapshot.Position(k))
}

// cursor returns where the next page begins.
func (s *snapshotRead) cursor() raw.SnapshotCursor {
	return raw.SnapshotCursor{Token: s.last.At, Type: s.last.Key.Type, Key: s.last.Key.Name}
}

// keepUnchangedWhole ends the page before a range of tokens in which it would cut an unchanged bucket. The
// next page would send the rest of that bucket, and the next snapshot would write all of it.
func (s *snapshotRead) keepUnchangedWhole(unchanged []snapshot.Bucket) {
	for _, b := range unchanged {
		isCut := s.endsAfter(b.Start()) && s.endsBefore(endOf(b.Tokens().Last))
		if isCut && s.after.Compare(b.Start()) < 0 { // otherwise the page would not advance
			s.endAt(b.Start())
		}
	}
}

// readConfirmed reads the changed buckets with confirmed sums from their sources.
func (s *snapshotRead) readConfirmed(ctx context.Context) error {
	isNeeded := func(plan *bucketPlan) bool { return !plan.isDisputed && !plan.isUnchanged }
	copies, _, err := s.askForCopies(ctx, func(member string, plan *bucketPlan) bool {
		isMember := func(x bucketSum) bool { return x.member == member }
		return isNeeded(plan) && slices.ContainsFunc(plan.sources, isMember)
	})
	if err != nil {
		return err
	}
	for _, plan := range s.buckets {
		if !isNeeded(plan) {
			continue
		}
		before := len(s.keys)
		for _, source := range plan.sources {
			var sum, records protocol.Sum
			for _, x := range copies[plan.bucket] {
				// A member sends the whole bucket, but may be the source of only some of its groups.
				if x.member != source.member || x.group != source.group {
					continue
				}
				if x.isRun {
					records = x.hash // each run has that of all
					continue
				}
				// The sum also covers tombstones and the types that are not saved.
				sum = sum.Xor(x.hash)
				if x.isSaved {
					s.keys = append(s.keys, x.foundKey)
				}
			}
			// A write has reached the source since it sent its sum, and may never be committed.
			// The sums also differ if the page cuts the bucket.
			plan.isDisputed = plan.isDisputed || sum.Xor(records) != source.sum
		}
		if plan.isDisputed {
			// readDisputed reads the whole bucket again, and would add these keys a second time.
			plan.fingerprint = nil
			s.keys = s.keys[:before]
			continue
		}
		// The hashes of the runs are part of the confirmed sums.
		s.noteRuns(copies[plan.bucket], func(_ snapshot.RunID, held []bucketSum) []bucketSum {
			return slices.DeleteFunc(held, func(x bucketSum) bool { return !plan.isSource(x.member, x.group) })
		})
	}
	return nil
}

// readDisputed reads the other buckets from all members, and applies the rule of a listing to each
// of their keys.
func (s *snapshotRead) readDisputed(ctx context.Context) error {
	copies, c, err := s.askForCopies(ctx, func(_ string, plan *bucketPlan) bool { return plan.isDisputed })
	if err != nil || len(c.answers) == 0 { // nobody is asked if no bucket is disputed
		return err
	}
	if err := c.checkMajorities(c.countsInQuorum); err != nil {
		return err
	}
	for _, plan := range s.buckets {
		if plan.isDisputed {
			s.noteKeys(c, copies[plan.bucket])
			s.noteRuns(copies[plan.bucket], c.confirmedAt)
		}
	}
	return nil
}

// noteKeys adds the keys of the copies that the members in c have sent, each with the copy that a majority has.
func (s *snapshotRead) noteKeys(c *listAttempt, copies []*hashedCopy) {
	found := map[string]protocol.Position{}
	for _, x := range copies {
		if x.isSaved {
			name := x.position.Key.Type + "/" + x.position.Key.Name
			c.answers[x.member].copies[name] = x.agreed
			found[name] = x.position
		}
	}
	for name, position := range found {
		agreed, member := c.agreed(name, c.replicaSets(position.Key))
		s.keys = append(s.keys, foundKey{position, agreed, member})
	}
}

// completeKeys returns the found keys in order, with their committed states. It ends the page early
// if the states that it has to fetch are large.
func (s *snapshotRead) completeKeys(ctx context.Context) ([]snapshot.Key, error) {
	s.keys = slices.DeleteFunc(s.keys, func(x foundKey) bool { return s.endsBefore(x.position) })
	slices.SortFunc(s.keys, func(a, b foundKey) int { return a.position.Compare(b.position) })
	keys := make([]snapshot.Key, len(s.keys))
	var incomplete []int
	for i, x := range s.keys {
		keys[i] = snapshot.Key{Type: x.position.Key.Type, Key: x.position.Key.Name, Pages: x.agreed.pages}
		if s.attempt.isComplete(x.agreed) {
			s.noteSaved(x, x.agreed)
		} else {
			incomplete = append(incomplete, i)
		}
	}
	fetchedBytes := 0
	for some := range slices.Chunk(incomplete, maxConcurrentFetches) {
		if fetchedBytes >= calls.MaxPageBytes {
			// The page ends before the first key that is not fetched. The caller drops the rest.
			s.endAt(s.keys[some[0]-1].position)
			break
		}
		var found []foundKey
		for _, i := range some {
			found = append(found, s.keys[i])
		}
		copies, err := s.scanner.complete(ctx, s.attempt, listQuery{ListQuery: raw.ListQuery{Backup: true}}, found)
		if err != nil {
			return nil, err
		}
		for j, i := range some {
			keys[i].Pages = copies[j].pages
			fetchedBytes += snapshot.Size(keys[i])
			s.noteSaved(found[j], copies[j])
			s.keys[i].agreed.stamp = copies[j].stamp
		}
	}
	return keys, nil
}

// noteSaved updates the fingerprint of a key's bucket for the copy that is saved.
func (s *snapshotRead) noteSaved(x foundKey, saved replicaCopy) {
	plan := s.planOf(snapshot.BucketOf(ring.Token(x.position.At)))
	if saved.stamp != x.agreed.stamp {
		plan.fingerprint = nil
	}
	expires := uint64(due.WallIn(saved.pages[protocol.ExpiryPage]))
	if f := plan.fingerprint; f != nil && expires != 0 && (f.Expires == 0 || expires < f.Expires) {
		f.Expires = expires
	}
}

// applyPreImages replaces the states of keys with their pre-images; see package messages.
//
// The pre-images are read after the keys. So a key without one had not run or removed a message
// since the snapshot began when it was read.
func (s *snapshotRead) applyPreImages(ctx context.Context, page *snapshot.Page) error {
	preImages, err := s.listPreImages(ctx)
	if err != nil {
		return err
	}
	isRunning := func(x membership.RunningSnapshot) bool { return x.Version == s.query.Snapshot }
	if p := s.scanner.Log.Placement(); !slices.ContainsFunc(p.Delivery.Snapshots, isRunning) {
		const format = "snapshot %d has ended, or too many others have begun since; begin a new one"
		return &rpc.Error{Class: rpc.ErrRejected, Type: "*", Key: "*", Method: "snapshot", Version: p.Version,
			Text: fmt.Sprintf(format, s.query.Snapshot)}
	}
	// Unchanged buckets need their pre-images too. A key that was created after the base snapshot
	// and has been garbage-collected leaves no trace in the sum, but its pre-image may hold a message.
	for _, k := range preImages {
		if plan := s.planOf(snapshot.BucketOf(snapshot.Token(k))); plan != nil {
			plan.fingerprint = nil // otherwise the next snapshot would keep the pre-image
		}
		if i, exists := slices.BinarySearchFunc(page.Keys, k, snapshot.Compare); exists {
			page.Keys[i] = k
		} else {
			page.Keys = slices.Insert(page.Keys, i, k)
		}
	}
	return nil
}

// listPreImages returns the pre-images of the page's keys. It ends the page early if they are large.
func (s *snapshotRead) listPreImages(ctx context.Context) (keys []snapshot.Key, err error) {
	q := listQuery{index: protocol.ByName}
	q.Type = protocol.PreImageType
	q.Limit = calls.MaxListItems
	q.After = messages.PreImageName(s.query.Snapshot, s.after)
	q.before = messages.PreImageName(s.query.Snapshot, s.last) + "\x00" // the bound is exclusive
	for size, more := 0, true; more; {
		list, after, err := s.scanner.page(ctx, q, s.try)
		if err != nil {
			return nil, err
		}
		for _, x := range list.Items {
			k := messages.OriginalKey(x.Key)
			// Keys of all types save pre-images, whichever types the query names.
			if slices.Contains(s.attempt.types, k.Type) {
				pages, err := messages.PagesIn(x.Pages)
				if err != nil {
					return nil, fmt.Errorf("read %s: %w", k, err)
				}
				keys = append(keys, snapshot.Key{Type: k.Type, Key: k.Name, Pages: pages})
			}
			size += len(x.Key) + itemSize(&x)
			if size >= calls.MaxPageBytes {
				// A later key may have a pre-image that has not been read.
				s.endAt(protocol.Position{At: uint64(k.Token()), Key: k})
				return keys, nil
			}
		}
		q.After = after
		more = list.More
	}
	return keys, nil
}

package whole

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/machine"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
)

// pinnedTill is a key that is added to the snapshot, because a run has pinned keys only for moments.
const pinnedTill = "saved@m0"

// newFounders are the members of a cluster that is founded from the old snapshot.
type newFounders struct {
	*world
	members   []*member
	file      string
	isDurable bool
	types     []actor.Registered
}

// foundNewCluster founds a cluster from the old snapshot, while founders are killed and lose their disks. It must
// then answer as the cluster of restored does, into which the same snapshot was restored. That may be nil.
func (w *world) foundNewCluster(old, restored *chainmail.Node, p program) {
	r := rand.New(rand.NewPCG(w.script.Seed, 7002))
	f := &newFounders{world: w, file: filepath.Join(w.net.Dir("snapshots"), "old.snap"), isDurable: r.IntN(4) == 0}
	f.types = append(w.featureTypes(p), tills, w.types.typ)
	isOpen, _ := actor.CBOR.Marshal(true)
	isPinned := func(k raw.SavedKey) bool { return k.Type == tills.Name() } // perhaps to a member that is no founder
	keys := append(slices.DeleteFunc(slices.Clone(w.oldSnapshot), isPinned), raw.SavedKey{Type: tills.Name(), Key: pinnedTill, Pages: map[string][]byte{"IsOpen": isOpen}})
	if err := restoretest.WriteFile(old, keys, f.file); err != nil {
		w.found.add("founding", "the snapshot cannot be written: %v", err)
		return
	}
	for i := range pick(r, 1, 3, 3, 5) {
		m := w.newMember(memberID(i), fmt.Sprint("founder", i))
		f.members = append(f.members, m)
		defer w.net.Kill(m.host)
	}
	for _, m := range f.members {
		if !f.start(m) {
			return
		}
	}
	if !f.disturb(r) {
		return
	}
	for _, m := range f.members {
		if !w.retry("wait for the founder "+m.id, 2*time.Minute, m.node.WaitReady) {
			return
		}
	}
	n := f.members[0].node
	w.retry("compare the founded cluster", dueTimeout, func(ctx context.Context) error {
		if isOpen, err := tillIsOpen.Ask(ctx, n, pinnedTill, actor.None{}); !isOpen {
			return fmt.Errorf("the pinned key is missing: %w", err)
		}
		if err := w.compareKiosks(ctx, n); err != nil || restored == nil {
			return err
		}
		return compareAnswers(ctx, n, restored)
	})
	w.checkMessages(n)
}

func (f *newFounders) start(m *member) bool {
	node, err := f.net.Start(m.host, func(c *chainmail.Config) {
		f.configure(0, m, c)
		c.Types = f.types
		c.Workers = 1
		c.Limits = chainmail.Limits{State: c.Limits.State}
		c.BootstrapExpect = len(f.members)
		c.BootstrapFrom = f.file
		c.RetryJoin = nil
		for _, other := range f.members {
			c.RetryJoin = append(c.RetryJoin, chainmailtest.Address(other.host))
		}
		machine.Of(c).Disk = nil
		c.Store = chainmail.StoreMemory
		if f.isDurable {
			c.Store = chainmail.StorePebble
		}
	})
	if err != nil {
		f.found.add("start", "the founder %s does not start: %v", m.id, err)
	}
	m.node = node
	return err == nil
}

// disturb restarts founders at revisions that the seed draws, until the first ring exists. One may lose its disk.
func (f *newFounders) disturb(r *rand.Rand) bool {
	mayWipe := len(f.members) > 1
	for range r.IntN(4) {
		m := pick(r, f.members...)
		log := coordinator.Of(m.node)
		revision := log.Placement().Revision + uint64(1+r.IntN(2*len(f.members)+2))
		for end := time.Now().Add(time.Minute); log.Placement().Revision < revision && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		p := log.Placement()
		if !p.IsFounding() {
			return true
		}
		if m == f.members[0] && p.Founding.IsPlanned() && !f.isDurable { // it may have the only copy of the pinned key
			continue
		}
		f.net.Kill(m.host)
		if mayWipe && m != f.members[0] && r.IntN(2) == 0 {
			mayWipe = false
			if err := os.RemoveAll(m.dir); err != nil {
				f.found.add("operator", "wipe the founder %s: %v", m.id, err)
			}
		}
		isListed := func(ctx context.Context) error {
			return coordinator.Of(m.node).Await(ctx, internalmember.Of(m.node).IsListedIn)
		}
		if !f.start(m) || !f.retry("register the founder "+m.id, time.Minute, isListed) {
			return false
		}
		if !coordinator.Of(m.node).Placement().IsFounding() { // a second loss could take a majority of the copies
			return true
		}
	}
	return true
}

// compareAnswers returns an error unless two clusters have the same logs, runs and feed, and ready indexes.
func compareAnswers(ctx context.Context, founded, restored *chainmail.Node) error {
	isUnready := func(x admin.IndexStatus) bool { return x.Unindexed > 0 }
	if all := founded.Admin().Indexes(ctx); slices.ContainsFunc(all, isUnready) {
		return fmt.Errorf("the indexes are not ready: %+v", all)
	}
	got, err := answersOf(ctx, founded)
	if err != nil {
		return err
	}
	want, err := answersOf(ctx, restored)
	if err == nil && !maps.Equal(got, want) {
		err = fmt.Errorf("got %q, and after a restore %q", got, want)
	}
	return err
}

func answersOf(ctx context.Context, n *chainmail.Node) (map[string]string, error) {
	all := map[string]string{}
	for c, err := range chatPrograms[1].typ.List(ctx, n, "") {
		if err != nil {
			return nil, err
		}
		for e, err := range chatPrograms[1].posts.Read(ctx, n, c.Key, "") {
			all["chat "+c.Key] += fmt.Sprintln(e.Offset, e.Value.ID, e.Redacted, err != nil) // a declared loss may take segments
		}
	}
	for e, err := range indexedPrograms[1].feed.ReadBackward(ctx, n, nil) {
		if err != nil {
			return nil, err
		}
		if !e.Value.Deleted { // each cluster lets keys expire by itself
			all["feed "+e.Key] += fmt.Sprintln(e.Value.State)
		}
	}
	for _, name := range uniqueNames {
		for hit, err := range indexedPrograms[1].byName.Find(ctx, n, name) {
			if err != nil {
				return nil, err
			}
			all["name "+name] += fmt.Sprintln(hit.Key)
		}
	}
	for run, err := range payoutRuns.List(ctx, n, "") {
		if err != nil {
			return nil, err
		}
		all["run "+run.ID] = fmt.Sprint(run.Status)
	}
	for e, err := range payees.List(ctx, n, "") {
		if err != nil {
			return nil, err
		}
		all["payee "+e.Key] = fmt.Sprint(*e.State)
	}
	return all, nil
}

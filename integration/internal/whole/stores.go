package whole

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator/membership"
)

// runWithoutStores restarts members as if the volumes of their stores were not mounted. After
// x.Lasts, it restarts them with their stores. No write may be lost, and no key may look empty.
func (w injector) runWithoutStores(x Step, victims []int) {
	restart := func(move func(store, volume string) error) {
		w.killAll(victims)
		for _, i := range victims {
			dir := w.net.Dir(memberID(i))
			if err := move(filepath.Join(dir, "copies"), dir+"-volume"); err != nil {
				w.found.add("operator", "move the store of %s: %v", memberID(i), err)
			}
		}
		w.startAll(victims)
	}
	restart(os.Rename)
	time.Sleep(x.Lasts)
	restart(func(store, volume string) error { return errors.Join(os.RemoveAll(store), os.Rename(volume, store)) })
}

// wipe deletes the data directory of a dead member.
func (w *world) wipe(i int) {
	p := w.snapshot(i)
	if err := os.RemoveAll(p.dir); err != nil {
		w.found.add("operator", "wipe %s: %v", p.id, err)
	}
	w.update(i, func(m *member) {
		m.incarnation = 0
		m.wasWiped = true
	})
}

// loseDiskInChange waits for a point of the next change, and restarts a member without its data
// directory. If the change ends before that point, it does so then.
func (w injector) loseDiskInChange(x DiskLoss) {
	await := func(ok func(p *membership.Placement) bool) *membership.Placement {
		for end := time.Now().Add(healTimeout); !ok(w.placement()) && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		return w.placement()
	}
	first := await(func(p *membership.Placement) bool { return p.Running != nil })
	await(func(p *membership.Placement) bool { return p.Version >= first.Version+x.Versions || p.Running == nil })
	time.Sleep(x.After)
	involved := w.numbersOf(func(m *member) bool {
		return membership.In(first.Base, m.id) || membership.In(first.Target, m.id)
	})
	i := involved[x.Who%len(involved)]
	w.log.Info("lose a disk", "member", memberID(i), "placement", w.placement())
	w.update(i, func(m *member) { m.wasVictim = true })
	w.kill(i)
	w.wipe(i)
	w.start(i)
}

// refusalTimeout is how long the cluster may take to refuse a clone, or to outdate other clones.
const refusalTimeout = time.Minute

// runClones makes two copies of the data directory of member i, which runs. It starts the first one
// beside the original, and both after the original has crashed. Each start must be refused.
func (w injector) runClones(x Step, i int) {
	id := memberID(i)
	first := fmt.Sprintf("%s-clone%d", id, time.Since(w.began).Milliseconds())
	second := first + "b"
	time.Sleep(7 * time.Nanosecond) // no other goroutine runs at such an instant, so the image is consistent
	for _, clone := range []string{first, second} {
		if err := os.CopyFS(w.net.Dir(clone), os.DirFS(w.net.Dir(id))); err != nil {
			w.found.add("operator", "copy the data directory of %s: %v", id, err)
			return
		}
		w.net.Cut(clone, w.hostOf(id), x.Kind == DistantClone)
	}
	time.Sleep(stepPause) // the clones miss these writes
	before, _ := w.placement().Member(id)
	w.runClone(i, first)
	w.runClone(i, first)
	// Until the Raft log has the new nonce, nothing tells the second clone from a moved disk.
	w.awaitRecord(i, refusalTimeout, func(m admin.Member) bool { return m.Nonce != before.Nonce })
	w.kill(i)
	w.runClone(i, second)
	time.Sleep(x.Lasts) // the leader may remove the original
	w.runClone(i, first)
	w.runClone(i, second)
	w.start(i)
}

// runClone runs a clone of member i until it is refused. name is its host and its data directory.
func (w injector) runClone(i int, name string) {
	clone := w.newMember(memberID(i), name)
	clone.program = w.snapshot(i).program
	node, err := w.startNode(i, clone)
	if err == nil {
		select {
		case <-node.Done():
		case <-time.After(refusalTimeout):
		}
		err = node.Err()
		w.net.Kill(name)
	}
	if record, _ := w.placement().Member(clone.id); record.Address == chainmailtest.Address(name) {
		w.found.add("clone", "%s has taken the place of %s", name, clone.id)
	}
	if !errors.Is(err, chainmail.ErrSuperseded) {
		w.found.add("clone", "run %s: got %v, want ErrSuperseded", name, err)
	}
}

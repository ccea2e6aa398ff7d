package integration

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// The disk of one member fills up. The others take the writes, and it survives. A member can be added,
// and deletes free space. When even the reserve is gone, the member stops and the others go on. No acknowledged
// write is lost.
func TestDiskIsFull(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root can mount a small disk")
	}
	c := startActorCluster(t, 4, process.Settings{Store: chainmail.StorePebble})
	m := c.members[3]
	c.moveToTmpfs(m, "64m")
	c.awaitReady(c.members...)
	c.client.SetEndpoints(httpAddrs(c.members[:3]))
	l := c.mail(4, httpAddrs(c.members[:3]))
	value := make([]byte, 64<<10)
	rand.Read(value)
	put := func(k int) error {
		ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
		defer done()
		_, err := c.client.Put(ctx, fmt.Sprint("big-", k), value)
		return err
	}
	first, keys := 0, 0
	checkValues := func() {
		for k := first; k < keys; k++ {
			if b, _, err := c.client.Get(waitContext(t), fmt.Sprint("big-", k)); err != nil || !bytes.Equal(b, value) {
				t.Fatalf("big-%d is %d bytes, %v", k, len(b), err)
			}
		}
	}
	fill := func() {
		for end := keys + 1500; keys < end; keys++ { // more than the whole disk
			if err := put(keys); err != nil || !m.Running() {
				t.Fatalf("after %d values of 64 KiB on a disk of 64 MiB: %v\n%s", keys, err, m.Tail(5))
			}
		}
		checkValues()
	}
	awaitSpace := func(what string) {
		c.until("the space of "+what+" is free", func(context.Context) (bool, string) {
			free := c.metric(m, "chainmail_disk_free_bytes")
			return free > 1.2*c.metric(m, "chainmail_disk_reserve_bytes"), fmt.Sprint(free, " bytes are free")
		})
	}
	fill()
	c.must(c.apply(admin.ChangeRequest{Add: ids(c.join(1))}))
	for ; first < keys*2/3; first++ {
		_, err := c.client.Delete(waitContext(t), fmt.Sprint("big-", first))
		c.must(err)
	}
	awaitSpace("deleted keys")

	// Another program takes the reserve. The member stops at a write, and the others go on.
	other, err := os.Create(filepath.Join(m.Data(), "other"))
	c.must(err)
	defer other.Close()
	written := 0
	c.until("the member stops", func(ctx context.Context) (bool, string) {
		for full := error(nil); full == nil; {
			_, full = other.Write(value)
		}
		written++
		put(first + written%(keys-first))
		// A full member ignores writes that need space, but its Raft log must grow.
		api.SetLimits.Call(ctx, c.client, admin.TransferLimits{Rate: 1<<30 + int64(written)})
		return !m.Running(), fmt.Sprint("it has survived ", written, " writes")
	})
	if err := m.Wait(waitContext(t)); err == nil || !strings.Contains(err.Error(), "no space left on device") ||
		strings.Contains(err.Error(), "panic") {
		t.Errorf("the member with the full disk ended with %v", err)
	}
	l.awaitMails(200)
	checkValues()
	c.must(syscall.Mount("tmpfs", m.Data(), "tmpfs", syscall.MS_REMOUNT, "size=200m"))
	c.must(m.Start())
	c.awaitReady(c.members...)
	l.awaitMails(100)
	l.check()
	if len(l.failed()) > 0 {
		t.Logf("asks failed: %v", l.failed()[0])
	}
}

// moveToTmpfs restarts a member with its data on a file system of the given size.
func (c *cluster) moveToTmpfs(m *process.Member, size string) {
	c.t.Helper()
	c.must(m.Signal(syscall.SIGTERM))
	c.awaitExit(m)
	c.must(os.Rename(m.Data(), m.Data()+".was"))
	c.must(os.Mkdir(m.Data(), 0o700))
	if err := syscall.Mount("tmpfs", m.Data(), "tmpfs", 0, "size="+size); err != nil {
		c.t.Skipf("mount: %v", err)
	}
	c.t.Cleanup(func() {
		m.Kill()
		if err := syscall.Unmount(m.Data(), 0); err != nil {
			c.t.Errorf("unmount %s: %v", m.Data(), err)
		}
	})
	c.must(os.CopyFS(m.Data(), os.DirFS(m.Data()+".was")))
	c.must(m.Start())
}

// moveToLoopDevice moves the data of a member to a separate file system, which can be frozen.
func (c *cluster) moveToLoopDevice(m *process.Member) {
	c.t.Helper()
	c.must(m.Kill())
	image := m.Data() + ".img"
	for _, cmd := range [][]string{
		{"truncate", "-s", "256M", image}, {"mkfs.ext4", "-q", image},
		{"mkdir", m.Data() + ".new"}, {"mount", "-o", "loop", image, m.Data() + ".new"},
	} {
		if out, err := exec.Command(cmd[0], cmd[1:]...).CombinedOutput(); err != nil {
			c.t.Skipf("%v: %v: %s", cmd, err, out)
		}
	}
	c.must(os.CopyFS(m.Data()+".new/data", os.DirFS(m.Data())))
	c.must(os.RemoveAll(m.Data()))
	c.must(os.Symlink(m.Data()+".new/data", m.Data()))
	c.t.Cleanup(func() {
		m.Kill()
		if err := syscall.Unmount(m.Data()+".new", 0); err != nil {
			c.t.Errorf("unmount: %v", err)
		}
	})
	c.must(m.Start())
	c.awaitReady(c.members...)
}

// The disk of the leader hangs. The leader tells the others, which elect another leader and serve
// all keys. The old leader ends with an error that says why.
func TestDiskHangs(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	if os.Getuid() != 0 {
		t.Skip("only root can freeze a disk")
	}
	c := startActorCluster(t, 3, process.Settings{Store: chainmail.StorePebble})
	m := c.members[0]
	c.moveToLoopDevice(m)
	for leader, _ := c.leader(); leader != m; leader, _ = c.leader() { // until m is elected
		c.must(leader.Kill())
		c.client.SetEndpoints(c.endpoints())
		c.awaitPlacement("the leader is down", func(p *membership.Placement) bool { x, _ := p.Member(leader.ID); return x.Down })
		c.must(leader.Start())
		c.client.SetEndpoints(c.endpoints())
		c.awaitReady(c.members...)
	}
	others := httpAddrs(c.members[1:])
	c.client.SetEndpoints(others)
	l := c.mail(4, others)
	l.awaitMails(200)
	// A process that writes to a frozen disk cannot be killed. So a separate process thaws the
	// disk, even if this test ends early.
	thaw := exec.Command("sh", "-c", `sleep 60; fsfreeze -u "$0"`, m.Data()+".new")
	thaw.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	c.must(thaw.Start())
	if out, err := exec.Command("fsfreeze", "-f", m.Data()+".new").CombinedOutput(); err != nil {
		t.Skipf("freeze: %v: %s", err, out)
	}
	c.awaitPlacement("the others go on without it", func(p *membership.Placement) bool { x, _ := p.Member(m.ID); return x.Down })
	l.awaitMails(100)
	limits := c.placement().Limits
	limits.Rate++
	_, err := api.SetLimits.Call(waitContext(t), c.client, limits)
	c.must(err) // Raft still commits
	c.must(thaw.Wait())
	if err := m.Wait(waitContext(t)); err == nil || !strings.Contains(err.Error(), "cannot serve") {
		t.Errorf("the member with the disk that hung ended with %v", err)
	}
	c.must(m.Start())
	c.awaitReady(c.members...)
	l.awaitMails(100)
	l.check()
}

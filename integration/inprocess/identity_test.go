package inprocess

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/coordinator"
	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/transport"
)

// twoClusters runs processes of two clusters that share their name, their member IDs and their CA.
// A process is named after its disk: "x1" is member m1 of cluster x.
type twoClusters struct {
	*group
	ca   string // "": no TLS
	logs testenv.Buffer
}

// withTwoClusters runs a test in virtual time, without TLS and with it.
func withTwoClusters(t *testing.T, f func(t *testing.T, w *twoClusters)) {
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprint("tls=", secure), func(t *testing.T) {
			if secure {
				testenv.SkipIfShort(t)
			}
			testenv.VirtualTime(t, func(t *testing.T) {
				w := &twoClusters{group: newGroup(t)}
				if secure {
					w.ca = t.TempDir()
					if _, err := certs.CreateCA(w.ca, 48*time.Hour); err != nil {
						t.Fatal(err)
					}
				}
				f(t, w)
			})
		})
	}
}

func hostAddrs(hosts ...string) (addrs []string) {
	for _, host := range hosts {
		addrs = append(addrs, chainmailtest.Address(host))
	}
	return addrs
}

func (w *twoClusters) certificate(role, id string) certs.Pair {
	r := certs.Request{Cluster: "group", Role: role, ID: id, Lifetime: 24 * time.Hour}
	files, err := certs.Create(w.t.TempDir(), w.ca, r)
	if err != nil {
		w.t.Fatal(err)
	}
	return files
}

// run starts the process with a disk on a host. It looks for its cluster on the hosts in seeds.
func (w *twoClusters) run(disk, host string, expect int, seeds ...string) *chainmail.Node {
	w.t.Helper()
	return w.runWith(disk, host, func(c *chainmail.Config) {
		c.BootstrapExpect = expect
		c.RetryJoin = hostAddrs(seeds...)
	})
}

// runWith is like run, but set says how the process finds its cluster.
func (w *twoClusters) runWith(disk, host string, set func(*chainmail.Config)) *chainmail.Node {
	w.t.Helper()
	return w.start("m"+disk[1:], host, func(c *chainmail.Config) {
		c.DataDir, c.Store = w.Dir(disk), chainmail.StorePebble
		set(c)
		c.Logger = slog.New(slog.NewTextHandler(&w.logs, nil))
		if w.ca != "" {
			files := w.certificate(transport.RoleMember, c.NodeID)
			c.TLS = chainmail.TLS{CAFile: certs.CA(w.ca).Cert, CertFile: files.Cert, KeyFile: files.Key}
		}
	})
}

// formCluster forms a cluster of processes that run on the hosts with their names, and returns its ID.
func (w *twoClusters) formCluster(disks ...string) string {
	w.t.Helper()
	for _, disk := range disks {
		w.run(disk, disk, len(disks), disks...)
	}
	for _, disk := range disks {
		w.ready(disk)
	}
	return coordinator.Of(w.Node(disks[0])).ClusterID()
}

func (w *twoClusters) wipe(disk string) {
	if err := os.RemoveAll(w.Dir(disk)); err != nil {
		w.t.Fatal(err)
	}
}

// wantConflict checks that a member and the logs name the other cluster at a host.
func (w *twoClusters) wantConflict(n *chainmail.Node, clusterID, host string) {
	w.t.Helper()
	addr := chainmailtest.Address(host)
	w.until(time.Minute, n.ID()+" reports the other cluster at "+addr, func() bool {
		return slices.ContainsFunc(n.Admin().Conflicts(), func(c admin.Conflict) bool {
			return c.ClusterID == clusterID && c.Address == addr
		})
	})
	if want := addr + " belongs to cluster " + clusterID; !strings.Contains(w.logs.String(), want) {
		w.t.Errorf("got no log line with %q", want)
	}
}

func (w *twoClusters) dial(clusterID string, seeds ...string) (*client.Client, error) {
	cfg := client.Config{Members: hostAddrs(seeds...), ClusterName: "group", ClusterID: clusterID, Dial: w.Host("client").Dial}
	if w.ca != "" {
		files := w.certificate(transport.RoleClient, "app")
		cfg.TLS = client.TLS{CAFile: certs.CA(w.ca).Cert, CertFile: files.Cert, KeyFile: files.Key}
	}
	c, err := client.Dial(w.t.Context(), cfg)
	if err == nil {
		w.t.Cleanup(func() { c.Close() })
	}
	return c, err
}

// All members are killed, and one address passes to an older cluster that does not list them. They
// must not take that for their removal.
func TestOtherClusterCannotRemoveMembers(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.formCluster("x1", "x2", "x3")
		if _, err := w.Node("x1").Counter().Add(t.Context(), "balance", 100); err != nil {
			t.Fatal(err)
		}
		revision := coordinator.Of(w.Node("x1")).Placement().Revision
		incarnations := map[string]uint64{}
		for _, disk := range []string{"x1", "x2", "x3"} {
			incarnations[disk] = w.Node(disk).Admin().Incarnation()
			w.Kill(disk)
		}
		other := coordinator.Of(w.run("y3", "x3", 1))
		w.ready("x3")
		for limits := other.Placement().Limits; other.Placement().Revision < revision+5; {
			limits.Rate += 1 << 20
			if err := other.SetLimits(t.Context(), limits); err != nil {
				t.Fatal(err)
			}
		}
		before := other.Status().LastIndex
		for disk, host := range map[string]string{"x1": "x1", "x2": "x2", "x3": "new"} {
			if got := w.run(disk, host, 3, "x1", "x2", "new").Admin().Incarnation(); got != incarnations[disk] {
				t.Errorf("%s has archived its copies: got incarnation %x, want %x", disk, got, incarnations[disk])
			}
		}
		w.wantConflict(w.Node("x1"), other.ClusterID(), "x3")
		w.ready("new")
		if sum, err := w.Node("new").Counter().Get(t.Context(), "balance"); sum != 100 || err != nil {
			t.Errorf("got counter %d, %v, want 100", sum, err)
		}
		if got := other.Status().LastIndex; got != before {
			t.Errorf("the Raft log of the other cluster has grown: got index %d, want %d", got, before)
		}
	})
}

// Empty members do not bootstrap while seed addresses that may have members with data do not
// answer. After an operator has formed a cluster anyway, both clusters keep their data and report
// each other.
func TestNoClusterFormsBesideSilentMembers(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		old, fresh := []string{"x1", "x2", "x3"}, []string{"y4", "y5", "y6"}
		all := slices.Concat(old, fresh)
		oldID := w.formCluster(old...)
		if _, err := w.Node("x1").KV().Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
		voters := map[string]string{}
		for i, disk := range fresh {
			w.Kill(old[i])
			w.cut(disk, true, "x1") // the others refuse connections
			n := w.run(disk, disk, 3, all...)
			voters[n.ID()] = n.Addr()
		}
		time.Sleep(30 * time.Second)
		for _, disk := range fresh {
			err := coordinator.Of(w.Node(disk)).NotJoined()
			if !strings.Contains(fmt.Sprint(err), "cluster bootstrap --voter m4=y4:1") {
				t.Fatalf("%s: got %v, want an error with the command that forms the cluster", disk, err)
			}
			w.cut(disk, false, "x1")
		}

		if err := coordinator.Of(w.Node("y4")).Bootstrap(waitContext(t), voters, false); err != nil {
			t.Fatal(err)
		}
		for _, disk := range fresh {
			w.ready(disk)
		}
		freshID := coordinator.Of(w.Node("y4")).ClusterID()
		for _, disk := range old {
			w.run(disk, disk, 3, all...)
		}
		w.ready("x1")
		if value, _, err := w.Node("x1").KV().Get(t.Context(), "k"); string(value) != "v" {
			t.Errorf("got %q, %v from the old cluster, want v", value, err)
		}
		w.wantConflict(w.Node("x1"), freshID, "y5")
		w.wantConflict(w.Node("y4"), oldID, "x2")

		// Whoever finds both clusters chooses neither.
		joiner := coordinator.Of(w.run("z7", "z7", 0, all...))
		time.Sleep(5 * time.Second)
		_, dialErr := w.dial("", all...)
		for _, err := range []error{joiner.NotJoined(), dialErr} {
			if text := fmt.Sprint(err); !strings.Contains(text, oldID) || !strings.Contains(text, freshID) {
				t.Errorf("got %v, want an error that names both clusters", err)
			}
		}
		c, err := w.dial(oldID, "y4", "x1")
		if err != nil {
			t.Fatal(err)
		}
		if value, _, err := c.KV().Get(t.Context(), "k"); string(value) != "v" {
			t.Errorf("got %q, %v from a client with the old cluster's ID, want v", value, err)
		}
	})
}

// Two members with the same ID exchange their addresses. Each must return to its own cluster, and
// not appear in the other one, with its disk or without.
func TestMembersOfTwoClustersExchangeAddresses(t *testing.T) {
	for _, wiped := range []bool{false, true} {
		t.Run(fmt.Sprint("wiped=", wiped), func(t *testing.T) {
			if !wiped {
				testenv.SkipIfShort(t)
			}
			withTwoClusters(t, func(t *testing.T, w *twoClusters) {
				x, y := w.formCluster("x1", "x2", "x3"), w.formCluster("y1", "y2", "y3")
				w.Kill("x3")
				w.Kill("y3")
				if wiped {
					w.wipe("x3")
					w.wipe("y3")
				}
				time.Sleep(5 * time.Second)
				before := coordinator.Of(w.Node("y1")).Placement().Revision
				w.cut("y3", true, "x1", "x2") // at first only the wrong cluster talks to it
				w.run("x3", "y3", 3, "x1", "x2")
				time.Sleep(15 * time.Second)
				w.cut("y3", false, "x1", "x2")
				w.ready("y3")
				if got := coordinator.Of(w.Node("y1")).Placement().Revision; got != before {
					t.Errorf("the other cluster has changed: got revision %d, want %d", got, before)
				}
				w.wantConflict(w.Node("y1"), x, "y3")
				w.run("y3", "x3", 3, "y1", "y2")
				w.ready("x3")
				for host, want := range map[string]string{"y3": x, "x3": y} {
					if got := coordinator.Of(w.Node(host)).Placement().ClusterID; got != want {
						t.Errorf("the member at %s: got cluster %s, want %s", host, got, want)
					}
				}
			})
		})
	}
}

// Members that have lost their disks cannot vote, so they must not stand in the way of a recovery.
func TestRecoveryBesideWipedMembers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := &twoClusters{group: newGroup(t)}
		w.formCluster("x1", "x2", "x3")
		for _, disk := range []string{"x1", "x2"} {
			w.Kill(disk)
			w.wipe(disk)
		}
		for _, disk := range []string{"x1", "x2"} {
			w.run(disk, disk, 3, "x1", "x2", "x3")
		}
		w.recover(w.Node("x3"), "m1", "m2")
		w.declareLost(w.Node("x3"), "m1", "m2")
		for _, host := range []string{"x1", "x2", "x3"} {
			w.ready(host)
		}
	})
}

// After "form a new cluster, restore", a client of the old cluster must say what is wrong.
func TestClientNamesTheNewCluster(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.formCluster("x1")
		c, err := w.dial("", "x1")
		if err != nil {
			t.Fatal(err)
		}
		w.Kill("x1")
		w.wipe("x1")
		fresh := w.formCluster("x1")
		_, err = c.KV().Put(t.Context(), "k", nil)
		if text := fmt.Sprint(err); !errors.Is(err, rpc.ErrRejected) || !strings.Contains(text, fresh) || !strings.Contains(text, "Dial") {
			t.Errorf("got %v, want a rejection that names cluster %s and the remedy", err, fresh)
		}
	})
}

// A Raft log of one cluster beside copies of another one must not start. The first cluster would not
// list the copies' incarnation, and they would be archived.
func TestMixedDataDirectoryIsRefused(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := &twoClusters{group: newGroup(t)}
		x, y := w.formCluster("x1"), w.formCluster("y1")
		w.Kill("x1")
		w.Kill("y1")
		raft := filepath.Join(w.Dir("x1"), "raft")
		if err := errors.Join(os.RemoveAll(raft), os.Rename(filepath.Join(w.Dir("y1"), "raft"), raft)); err != nil {
			t.Fatal(err)
		}
		_, err := chainmail.Start(t.Context(), chainmail.Config{NodeID: "m1", ClusterName: "group", DataDir: w.Dir("x1")})
		if text := fmt.Sprint(err); !strings.Contains(text, x) || !strings.Contains(text, y) {
			t.Errorf("got %v, want an error that names both clusters", err)
		}
	})
}

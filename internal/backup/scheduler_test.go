package backup

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pgregory.net/rapid"

	"chainmail/coordinator/membership"
	"chainmail/internal/backup/destination"
	"chainmail/internal/upgrade"
)

// threes makes chains of three, and keeps a little more than one.
var threes = Policy{Every: time.Minute, Full: 3 * time.Minute, Keep: 210 * time.Second}

func TestNamesKeepTheirFormat(t *testing.T) {
	began := time.Date(2027, 1, 5, 20, 15, 0, 0, time.UTC)
	for name, want := range map[string]Backup{
		"0000000041-20270105T201500Z-full.snap":           {Number: 41, Began: began},
		"0000000043-20270105T201500Z-since-41.snap":       {Number: 43, Base: 41, Began: began},
		"0000000045-20270105T201500Z-full-restoring.snap": {Number: 45, Began: began, IsDuringRestore: true},
	} {
		if got, ok := ParseName(name); !ok || got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestRetentionDeletesOnlyOwnWholeChains(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		old := Backup{Number: 1, Began: time.Unix(0, 0)}.Name()
		others := map[string][]byte{}
		for _, name := range []string{old, strings.Repeat("d", 32) + "/" + old, clusterID + "/copy/" + old,
			clusterID + "/" + old + ".bak", clusterID + "/" + old[1:], clusterID + "/monday.snap"} {
			others[name] = []byte("not ours")
		}
		c.locked(func() { maps.Copy(c.files, others) })
		for _, want := range []string{"F", "Fi", "Fii", "FiiF", "FiiFi", "FiiFii", "FiiF"} {
			c.expect(want)
			c.expectError("")
			time.Sleep(time.Minute)
		}
		c.locked(func() {
			for name := range others {
				if c.files[name] == nil {
					t.Errorf("%s was deleted", name)
				}
			}
		})
	})
}

// Whatever the clocks have shown, and whichever files are missing, a kept backup keeps its chain.
func TestExpiryLeavesChainsWhole(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var c Catalog
		for n := range rapid.Uint64Range(0, 20).Draw(t, "backups") {
			b := Backup{Number: n + 1, Base: rapid.SampledFrom([]uint64{0, n, n, n / 2}).Draw(t, "base"),
				Began: time.Unix(60*rapid.Int64Range(0, 30).Draw(t, "minute"), 0)}
			if rapid.IntRange(0, 9).Draw(t, "presence") < 9 {
				c.Backups = append(c.Backups, b)
			}
		}
		expired, successor := threes.expired(c.Backups)
		kept := Catalog{Backups: c.Backups[len(expired):]}
		if _, isKept := kept.find(successor.Number); len(expired) > 0 && (!isKept || successor.Base != 0) {
			t.Fatalf("%v expire without a later full backup", expired)
		}
		for _, b := range kept.Backups {
			_, before := c.Chain(b)
			if _, after := kept.Chain(b); before == nil && after != nil {
				t.Fatal(after)
			}
		}
		if expired, _ := (Policy{Every: time.Minute, Keep: -1}).expired(c.Backups); len(expired) > 0 {
			t.Fatalf("%v expire, but are to be kept forever", expired)
		}
	})
}

func TestWrongClockNeitherStopsBackupsNorExpiresThem(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: 2 * time.Minute, Keep: time.Hour}, func(t *testing.T, c *cluster) {
		for _, skew := range []time.Duration{0, 10_000 * time.Hour, 10_000 * time.Hour, 0, 0} {
			c.locked(func() { c.skew = skew })
			time.Sleep(time.Minute)
		}
		c.expect("FiFiFi")
		if age := c.scheduler.Status().Age; age > time.Second {
			t.Errorf("the last backup is %s old, want a new one", age)
		}
	})
}

func damageValue(file []byte) []byte { return bytes.Replace(file, []byte("value"), []byte("wrong"), 1) }

// The damage changes no tag, so only the read before a delete can find it in time.
func TestLastGoodChainStays(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: 2 * time.Minute, Keep: 90 * time.Second}, func(t *testing.T, c *cluster) {
		time.Sleep(2 * time.Minute)
		c.rot(2, damageValue)
		c.inject("Commit", func() error {
			c.inject("Append", func() error { return syscall.ENOSPC })
			return nil
		})
		time.Sleep(10 * time.Minute)
		c.expect("FiFi")
		c.expectError("no space left")
		if got, want := c.scheduler.Status().Last, c.catalog().Backups[1].Began; !got.Equal(want) {
			t.Errorf("the last backup began at %s, want %s", got, want)
		}

		c.inject("Commit", nil)
		c.inject("Append", nil)
		time.Sleep(time.Minute)
		c.expect("F")
		c.expectError("")
	})
}

func TestShorterKeepMakesRoomInAFullDestination(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		time.Sleep(4 * time.Minute)
		c.inject("Append", func() error { return syscall.ENOSPC })
		time.Sleep(10 * time.Minute)
		c.expect("FiiFi")
		c.stop()
		c.start(Policy{Every: threes.Every, Full: threes.Full, Keep: time.Second})
		time.Sleep(2 * pollInterval)
		c.expect("Fi")
	})
}

func TestNewLeaderContinuesTheChain(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		last := c.scheduler.Status().Last
		c.restart()
		c.inject("ReadAt", func() error { return errors.New("the store is down") })
		time.Sleep(time.Minute)
		c.expect("F") // an outage is no reason for a full backup
		c.expectError("the store is down")
		if got := c.scheduler.Status().Last; !got.Equal(last) {
			t.Errorf("the last backup began at %s, want %s", got, last)
		}
		c.inject("ReadAt", nil)
		time.Sleep(time.Minute)
		c.expect("Fi")
	})
}

// Until an upgrade is finalized, a save reads the keys of its base.
func TestChainsFollowTheClusterVersion(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: time.Hour, Keep: time.Hour}, func(t *testing.T, c *cluster) {
		c.locked(func() { c.placement.ClusterVersion = upgrade.BucketDigests - 1 })
		time.Sleep(3 * time.Minute)
		c.expect("FFii")
		c.edit(1, damageValue)
		time.Sleep(time.Minute + firstRetry)
		c.expect("FFiiF")
		c.locked(func() { c.placement.ClusterVersion = upgrade.BucketDigests })
		time.Sleep(2 * time.Minute)
		c.expect("FFiiFFi")
	})
}

func TestHangingDestinationHoldsNoSnapshotAndNoStop(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		end := make(chan struct{})
		defer close(end)
		c.inject("Append", func() error { <-end; return nil })
		time.Sleep(2*time.Minute + time.Second)
		c.expectError("no answer within")
		if running := c.Placement().Delivery.Snapshots; len(running) > 0 {
			t.Errorf("%v still run", running)
		}
		time.Sleep(10 * time.Second)
		began := time.Now()
		c.stop()
		if took := time.Since(began); took > time.Second {
			t.Errorf("the stop has taken %s", took)
		}
	})
}

func TestDeposedLeaderStops(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		c.inject("ReadChanges", func() error {
			c.locked(func() { c.isDeposed = true })
			time.Sleep(2 * pollInterval)
			return nil
		})
		time.Sleep(10 * time.Minute)
		c.expect("F")
		c.expectError("")
	})
}

func TestBackupsDuringARestoreAreMarkedAndExpireNothing(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: 2 * time.Minute, Keep: time.Minute}, func(t *testing.T, c *cluster) {
		d := &c.placement.Delivery
		c.inject("ReadChanges", func() error { // a short one
			c.locked(func() { d.Restored = c.placement.Version + 1 })
			return nil
		})
		time.Sleep(time.Minute)
		c.expect("Fi") // only its trailer has the mark
		err := c.catalog().checkNewest(t.Context())
		if want := c.catalog().Backups[0].Name(); !errors.Is(err, ErrAmbiguous) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("got %v, want a refusal that names %s", err, want)
		}
		time.Sleep(2 * time.Minute)
		c.expect("FiFi")

		c.inject("ReadChanges", nil)
		c.locked(func() { d.Restores = []membership.RunningRestore{{ID: "r", Types: []string{"kv"}}} })
		time.Sleep(time.Minute)
		c.expect("FiFiFr")
		c.expectError("")

		c.locked(func() { *d = membership.Delivery{Paused: true} }) // by an operator
		time.Sleep(time.Minute)
		c.expect("Fri")
		c.locked(func() { c.placement.ClusterVersion = upgrade.RestorePauses - 1 })
		time.Sleep(time.Minute)
		c.expect("FriFr")
	})
}

func TestRestoreThatBeginsAfterABackupStopsExpiry(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: time.Minute, Keep: time.Second}, func(t *testing.T, c *cluster) {
		c.inject("ReadAt", func() error { // the leader verifies the second backup
			c.locked(func() { c.placement.Delivery.Restores = []membership.RunningRestore{{ID: "r"}} })
			return nil
		})
		time.Sleep(time.Minute)
		c.expect("FF")
	})
}

// A copy of the cluster has its ID, and so its directory.
func TestBackupsOfACopyDoNotCount(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		own := c.catalog().Newest()
		version := c.Placement().Version
		other := Backup{Number: version + 1, Began: own.Began.Add(time.Minute)}
		c.locked(func() { c.files[clusterID+"/"+other.Name()] = c.files[clusterID+"/"+own.Name()] })
		time.Sleep(time.Hour)
		c.expect("FF")
		c.expectError("copied or set back")
		if got := c.scheduler.Status().Last; !got.Equal(own.Began) {
			t.Errorf("the last backup began at %s, want %s", got, own.Began)
		}
	})
}

func TestFailingDeletesDelayNoBackup(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		c.inject("Delete", func() error { return syscall.EPERM })
		time.Sleep(20 * time.Minute)
		c.expect(strings.Repeat("Fii", 7))
		c.expectError("not permitted")
	})
}

func TestAsOfTakesNoBackupWhoseTimeMayBeWrong(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: time.Hour, Keep: -1}, func(t *testing.T, c *cluster) {
		beforeMistake := time.Now()
		time.Sleep(time.Minute)
		c.locked(func() { c.skew = -time.Hour })
		time.Sleep(time.Minute)
		if got, err := c.catalog().AsOf(t.Context(), beforeMistake); !errors.Is(err, ErrClock) {
			t.Errorf("got %s, %v; want ErrClock", got.Name(), err)
		}
	})
}

func TestAsOfGoesByTheEndInClusterTime(t *testing.T) {
	withCluster(t, Policy{Every: time.Minute, Full: time.Hour, Keep: -1}, func(t *testing.T, c *cluster) {
		c.locked(func() { c.skew = time.Hour })
		c.inject("ReadChanges", func() error { time.Sleep(10 * time.Second); return nil })
		time.Sleep(90 * time.Second)
		catalog := c.catalog()
		first, second := catalog.Backups[0], catalog.Backups[1]
		for at, want := range map[time.Time]Backup{
			first.Began.Add(-1): {}, second.Began.Add(9 * time.Second): first, second.Began.Add(10 * time.Second): second,
		} {
			if got, err := catalog.AsOf(t.Context(), at); got != want || errors.Is(err, ErrTooEarly) != (want == Backup{}) {
				t.Errorf("as of %s: got %v, %v; want %v", at, got, err, want)
			}
		}
	})
}

func TestLeaderWithAWrongClockHandsOverForABucket(t *testing.T) {
	for bucket, want := range map[string]int{"": 0, "b": 1} {
		withCluster(t, threes, func(t *testing.T, c *cluster) {
			c.stop()
			c.location.Bucket = bucket
			c.start(threes)
			c.inject("List", func() error { return errors.New("RequestTimeTooSkewed") })
			time.Sleep(time.Minute)
			c.locked(func() { c.skew = 20 * time.Minute })
			time.Sleep(handoverInterval / 2)
			c.locked(func() {
				if c.handovers != want {
					t.Errorf("bucket %q: got %d handovers, want %d", bucket, c.handovers, want)
				}
			})
		})
	}
}

func TestLeaseKeepsItsChainUntilItEnds(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		withCluster(t, Policy{Every: 10 * time.Minute, Full: 30 * time.Minute, Keep: time.Minute}, func(t *testing.T, c *cluster) {
			time.Sleep(20 * time.Minute)
			store := &readerStore{memory: memory{c}}
			release := keepLease(t.Context(), destination.New(destination.Location{}, store), c.catalog().Backups[1])
			time.Sleep(3 * leaseTTL)
			c.expect("FiFii")
			store.isCut.Store(isKilled)
			release()
			if isKilled {
				time.Sleep(30 * time.Minute)
				c.expect("FiFii")
				time.Sleep(leaseTTL)
			}
			time.Sleep(auditInterval)
			c.expect("Fii")
			if left := c.catalog().leases; len(left) > 0 {
				t.Errorf("%v are left", left)
			}
		})
	}
}

// readerStore is the directory of the cluster, for a reader that may be killed before it deletes its lease.
type readerStore struct {
	memory
	isCut atomic.Bool
}

func (s *readerStore) Delete(ctx context.Context, name string) error {
	if s.isCut.Load() {
		return nil
	}
	return s.memory.Delete(ctx, clusterID+"/"+name)
}

func (s *readerStore) Create(ctx context.Context, name string) (destination.Upload, error) {
	return s.memory.Create(ctx, clusterID+"/"+name)
}

func TestOutageOfABucketIsShownAndCostsNoBackup(t *testing.T) {
	withCluster(t, threes, func(t *testing.T, c *cluster) {
		c.stop()
		c.location.Bucket = "b"
		c.start(threes)
		c.inject("Append", func() error { return errors.New("slow down") })
		time.Sleep(2 * time.Minute)
		c.expectError("slow down")
		running := c.Placement().Delivery.Snapshots
		c.inject("Append", nil)
		time.Sleep(20 * time.Second)
		c.expectError("")
		if got := c.catalog().Backups; len(running) != 1 || len(got) < 2 || got[1].Number != running[0].Version {
			t.Errorf("got %v, want the backup that was running: %v", got, running)
		}
	})
}

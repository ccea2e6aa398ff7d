package backup

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"
)

// rarely makes an incremental backup every two hours, which is more than damage may stay unnoticed.
var rarely = Policy{Every: 2 * time.Hour, Full: 1000 * time.Hour, Keep: -1}

func deleteFile([]byte) []byte { return nil }

func (c *cluster) expectDamage(wantDamage, wantBroken bool) {
	c.t.Helper()
	if s := c.scheduler.Status(); (s.Damage != "") != wantDamage || s.Broken != wantBroken {
		c.t.Errorf("got the status %+v, want damage %v and broken %v", s, wantDamage, wantBroken)
	}
}

// skip sets the cluster time ahead, which costs less than to wait, and lets a round pass.
func (c *cluster) skip(d time.Duration) {
	c.locked(func() { c.skew += d })
	time.Sleep(auditInterval)
}

func TestDamageIsReportedAndBeginsANewChain(t *testing.T) {
	overwrite := func(file []byte) []byte {
		file = append([]byte(nil), file...)
		copy(file[len(file)/2:], "\xff\xff\xff\xff")
		return file
	}
	for name, x := range map[string]struct {
		damage func(c *cluster, file int)
		within time.Duration
	}{
		"deleted":     {func(c *cluster, i int) { c.edit(i, deleteFile) }, auditInterval},
		"cut":         {func(c *cluster, i int) { c.edit(i, func(b []byte) []byte { return b[:len(b)-1] }) }, auditInterval},
		"overwritten": {func(c *cluster, i int) { c.edit(i, overwrite) }, auditInterval},
		"rotten":      {func(c *cluster, i int) { c.rot(i, overwrite) }, defaultVerify + auditInterval},
		"rotten, with a new leader": {func(c *cluster, i int) {
			c.rot(i, overwrite)
			c.restart()
		}, 2 * pollInterval},
		"replaced": {func(c *cluster, i int) {
			other := c.catalog().path(c.catalog().Backups[(i+1)%3])
			c.edit(i, func([]byte) []byte { return c.files[other] })
		}, auditInterval},
	} {
		for file := range 3 {
			t.Run(fmt.Sprint(name, " ", file), func(t *testing.T) {
				withCluster(t, rarely, func(t *testing.T, c *cluster) {
					c.skip(rarely.Every)
					c.skip(rarely.Every)
					c.expect("Fii")
					c.expectDamage(false, false)
					x.damage(c, file)
					time.Sleep(x.within)
					c.expectDamage(true, false)
					c.expectError("")
					newest, s := c.catalog().Newest(), c.scheduler.Status()
					if newest.Base != 0 || s.Age > x.within || !s.Last.Equal(newest.Began) || s.Bytes != newest.Bytes {
						t.Errorf("got %+v and the status %+v, want a new full backup", newest, s)
					}
				})
			})
		}
	}
}

func TestTouchedFileIsNoDamage(t *testing.T) {
	withCluster(t, rarely, func(t *testing.T, c *cluster) {
		c.edit(0, func(b []byte) []byte { return b })
		c.skip(rarely.Every)
		c.expect("Fi")
		c.expectDamage(false, false)
	})
}

func TestUnreadableSectorIsDamage(t *testing.T) {
	withCluster(t, rarely, func(t *testing.T, c *cluster) {
		c.inject("ReadAt", func() error {
			c.inject("ReadAt", nil)
			return syscall.EIO
		})
		time.Sleep(time.Hour)
		c.expect("FF")
		c.expectDamage(true, false)
	})
}

func TestLossLastsUntilAGoodBackupFollows(t *testing.T) {
	withCluster(t, rarely, func(t *testing.T, c *cluster) {
		c.inject("Append", func() error { return syscall.ENOSPC })
		c.edit(0, deleteFile)
		time.Sleep(auditInterval)
		c.skip(2 * damageTTL)
		c.expectDamage(true, true)
		if s := c.scheduler.Status(); !s.Last.IsZero() {
			t.Errorf("got %+v, want no last backup", s)
		}
		c.inject("Append", nil)
		time.Sleep(maxRetry)
		c.expect("F")
		c.skip(damageTTL + time.Hour)
		c.expectDamage(false, false)
	})
}

func TestNewLeaderMissesTheLastBackupOfTheOldOne(t *testing.T) {
	withCluster(t, rarely, func(t *testing.T, c *cluster) {
		c.skip(rarely.Every)
		c.locked(func() { c.isDeposed = true })
		time.Sleep(2 * pollInterval)
		c.edit(1, deleteFile)
		c.locked(func() { c.isDeposed = false })
		time.Sleep(2 * pollInterval)
		c.expect("FF")
		c.expectDamage(true, false)
	})
}

func TestDamageIsFoundDuringALongSave(t *testing.T) {
	withCluster(t, Policy{Every: time.Hour, Full: time.Hour, Keep: -1}, func(t *testing.T, c *cluster) {
		c.locked(func() { c.pages = 70 })
		c.inject("ReadChanges", func() error { time.Sleep(time.Minute); return nil })
		time.Sleep(time.Hour + time.Minute)
		c.edit(0, damageValue)
		time.Sleep(auditInterval)
		c.expectDamage(true, true)
		time.Sleep(70 * time.Minute)
		c.expect("FF")
		c.expectDamage(true, false)
	})
}

func TestDamageIsFoundDuringALongRead(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{"deleted": deleteFile, "overwritten": damageValue} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, rarely, func(t *testing.T, c *cluster) {
				for range 15 {
					c.skip(rarely.Every)
				}
				c.inject("ReadAt", func() error { time.Sleep(50 * time.Second); return nil })
				c.restart() // a new leader reads the whole chain
				time.Sleep(90 * time.Second)
				c.edit(0, damage)
				time.Sleep(auditInterval + time.Minute)
				c.expectDamage(true, true)
				c.inject("ReadAt", nil)
				time.Sleep(auditInterval)
				c.expectDamage(true, false)
			})
		})
	}
}

func TestBackupThatCannotFitIsRefusedAtOnce(t *testing.T) {
	withCluster(t, rarely, func(t *testing.T, c *cluster) {
		c.stop()
		c.location.Bucket = "b"
		c.dataBytes = 1e12
		c.start(rarely)
		c.inject("Append", func() error { t.Error("the upload has begun"); return nil })
		c.skip(rarely.Every)
		c.expectError("raise limits.memory")
	})
}

func TestBackupCountsOnlyAfterItIsReadBack(t *testing.T) {
	faults := map[string]func(c *cluster){
		"cannot be read back": func(c *cluster) {
			c.inject("ReadAt", func() error {
				if catalog := c.catalog(); len(catalog.Backups) > 1 {
					c.rot(1, func(b []byte) []byte { return make([]byte, len(b)) })
				}
				return nil
			})
		},
		"timed out": func(c *cluster) { c.inject("ReadAt", func() error { return syscall.ETIMEDOUT }) },
	}
	for want, inject := range faults {
		withCluster(t, Policy{Every: time.Minute, Full: time.Hour, Keep: -1}, func(t *testing.T, c *cluster) {
			last := c.scheduler.Status().Last
			inject(c)
			time.Sleep(time.Minute)
			c.expectError(want)
			if got := c.scheduler.Status().Last; !got.Equal(last) {
				t.Errorf("%s: the last backup began at %s, want %s", want, got, last)
			}
			if strings.Contains(want, "read back") {
				c.expect("F") // a restore would have chosen the damaged one
			}
			c.inject("ReadAt", nil)
			time.Sleep(10 * time.Second)
			c.expect("Fi")
			c.expectError("")
			c.expectDamage(false, false)
		})
	}
}

func TestAuditsReadAsOftenAsThePolicySays(t *testing.T) {
	for name, x := range map[string]struct {
		verify     time.Duration
		isInAmazon bool
		want       int // reads in 7 hours, after the first
	}{
		"default":           {want: 12},
		"default in Amazon": {isInAmazon: true},
		"set":               {verify: 3 * time.Hour, want: 2},
		"set in Amazon":     {verify: 3 * time.Hour, isInAmazon: true, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, Policy{Every: 1000 * time.Hour, Full: 1000 * time.Hour, Verify: x.verify}, func(t *testing.T, c *cluster) {
				size := int(c.catalog().Newest().Bytes)
				c.locked(func() {
					c.isInAmazon = x.isInAmazon
					c.bytesRead = 0
				})
				time.Sleep(7 * time.Hour)
				c.locked(func() {
					if got := c.bytesRead / size; got != x.want {
						t.Errorf("the backup was read %d times, want %d", got, x.want)
					}
				})
			})
		})
	}
}

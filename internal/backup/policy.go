package backup

import (
	"cmp"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/internal/backup/destination"
)

// The defaults and limits of a Policy.
const (
	DefaultEvery = 15 * time.Minute
	DefaultFull  = 24 * time.Hour
	DefaultKeep  = 30 * 24 * time.Hour
	// defaultVerify leaves 25 minutes for the read, if damage is to be found within an hour.
	defaultVerify = 30 * time.Minute
	// defaultVerifyInAmazon is long, because Amazon S3 verifies its media itself, and may bill each byte.
	defaultVerifyInAmazon = 30 * 24 * time.Hour
	// MinEvery is the resolution of the times in names.
	MinEvery = time.Second
	// maxChainFiles bounds the files that a restore has open. It suffices for a day of one in each minute.
	maxChainFiles = 1500
)

// Policy says when backups are made and deleted. Its methods are pure.
type Policy struct {
	Every  time.Duration // between the beginnings of two backups
	Full   time.Duration // the same for full ones
	Keep   time.Duration // negative: forever
	Verify time.Duration // between two reads of the newest chain; 0: the default for the destination
	Off    bool          // a member without a destination ends the cluster's schedule; see None
}

// None is the destination with which an operator ends backups on purpose.
const None = "none"

// retention returns the value for membership.Delivery.BackupRetention.
func (p Policy) retention() time.Duration {
	switch {
	case p.Off:
		return 0
	case p.Keep < 0 || p.Keep+p.Full < 0: // the sum may overflow
		return -1
	}
	return p.Keep + p.Full
}

// verifyInterval returns the time after which a file in dest is read again.
func (p Policy) verifyInterval(dest *destination.Destination) time.Duration {
	if dest.IsInAmazon() {
		return cmp.Or(p.Verify, defaultVerifyInAmazon)
	}
	return cmp.Or(p.Verify, defaultVerify)
}

// timeLeft returns how much remains of a period that began with b. Nothing remains if b is from the
// future. One of the two clocks was wrong then, and backups must not stop until that time comes.
func timeLeft(period time.Duration, b Backup, now time.Time) time.Duration {
	age := now.Sub(b.Began)
	if age < -admin.MaxClockOffset {
		return 0
	}
	return max(period-max(age, 0), 0)
}

// mayExtend reports whether the next backup may be an incremental one at the end of chain.
func (p Policy) mayExtend(chain []Backup, now time.Time) bool {
	return len(chain) > 0 && len(chain) < maxChainFiles && timeLeft(p.Full, chain[0], now) > 0
}

// expired returns the backups that may be deleted if the full backup successor is intact.
//
// Ages count from the newest backup, and a gap between two counts for little more than Full. So neither
// a jump of the clock nor a long outage expires the history at once.
func (p Policy) expired(all []Backup) (expired []Backup, successor Backup) {
	var age time.Duration
	var oldestBase uint64 // that a kept backup needs
	for i, b := range slices.Backward(all) {
		if i < len(all)-1 {
			age += min(max(all[i+1].Began.Sub(b.Began), 0), p.Full+p.Every)
		}
		isNeeded := successor.Number == 0 || oldestBase != 0 && b.Number >= oldestBase
		if !isNeeded && p.Keep >= 0 && age > p.Keep {
			return all[:i+1], successor
		}
		if b.Base == 0 && successor.Number == 0 {
			successor = b
		}
		if b.Base != 0 && (oldestBase == 0 || b.Base < oldestBase) {
			oldestBase = b.Base
		}
	}
	return nil, successor
}

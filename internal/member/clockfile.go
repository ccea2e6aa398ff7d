package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"chainmail/internal/disk"
	"chainmail/internal/syncx"
)

// clockSaveInterval is how old the time in a ClockFile may get. Each save costs two syncs, also at
// an idle member.
const clockSaveInterval = time.Minute

// ClockFile keeps a recent cluster time across restarts. If all members restart and two clocks
// disagree, only that time shows which of them has gone back. The zero value keeps nothing.
type ClockFile struct {
	path  string
	saved time.Time // by an earlier process; zero if none has
}

// OpenClockFile reads a ClockFile, which need not exist.
func OpenClockFile(path string) (ClockFile, error) {
	f := ClockFile{path: path}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return f, err
	}
	f.saved, err = time.Parse(time.RFC3339, strings.TrimSpace(string(b)))
	if err != nil {
		return f, fmt.Errorf("the file %s is damaged; delete it: %w", path, err)
	}
	return f, nil
}

func (f ClockFile) save(t time.Time) error {
	return disk.WriteFile(f.path, []byte(t.UTC().Format(time.RFC3339)+"\n"))
}

// saveClock keeps the ClockFile near the cluster time, also after a jump, until the member stops. It
// has its own goroutine, because a disk that hangs must not stop the comparisons.
func (k *timekeeper) saveClock() {
	var saved time.Time
	for k.ClockFile.path != "" && syncx.Sleep(k.ctx, clockSampleInterval) {
		now := k.Clock.agreed()
		isRecent := !now.Before(saved) && now.Sub(saved) < clockSaveInterval
		if now.IsZero() || isRecent {
			continue
		}
		saved = now
		if err := k.ClockFile.save(now); err != nil {
			k.Logger.Warn("the cluster time cannot be saved", "member", k.ID, "error", err)
		}
	}
}

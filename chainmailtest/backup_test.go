package chainmailtest_test

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

func TestNewProgramStartsFromABackup(t *testing.T) {
	type oldPrice struct{ Euros float64 }
	type price struct{ Cents int64 }
	old := actor.NewType("price", actor.Options[oldPrice]{})
	set := actor.Handle(old, "set", func(_ context.Context, p *oldPrice, euros float64) (actor.None, error) {
		p.Euros = euros
		return actor.None{}, nil
	})
	prices := actor.NewType("price", actor.Options[price]{SchemaVersion: 1,
		Migrate: func(from *actor.PreviousState, p *price) error {
			var v0 oldPrice
			err := from.Read(&v0)
			p.Cents = int64(v0.Euros * 100)
			return err
		}})
	cents := actor.Query(prices, "cents", func(_ context.Context, p *price, _ actor.None) (int64, error) { return p.Cents, nil })

	destination, file := t.TempDir(), filepath.Join(t.TempDir(), "yesterday.snap")
	var savedAt time.Time
	testenv.VirtualTime(t, func(t *testing.T) {
		time.Sleep(365 * 24 * time.Hour) // the next bubbles begin a year before the backup
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{old},
			Config: func(_ int, c *chainmail.Config) {
				c.Backup = chainmail.Backup{To: destination, Every: 10 * time.Second}
			}})
		if _, err := set.Ask(t.Context(), c, "tea", 2.5); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		savedAt = time.Now()
		if _, err := c.Node(0).Admin().Save(t.Context(), file, admin.SaveOptions{}); err != nil {
			t.Fatal(err)
		}
	})
	for _, backup := range []string{file, destination} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{prices}, Backup: backup})
			if got, err := cents.Ask(t.Context(), c, "tea", actor.None{}); err != nil || got != 250 {
				t.Errorf("%s: got %d, %v, want 250", backup, got, err)
			}
			if c.Now().Sub(savedAt).Abs() > time.Minute {
				t.Errorf("%s: got the time %v, want about %v", backup, c.Now(), savedAt)
			}
		})
	}
}

package server

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// A snapshot of one type has the segments of its logs, also if it is incremental. The restore of a key or of a
// type brings them along, and can be repeated.
func TestPartialSnapshotsHaveLogs(t *testing.T) {
	type diary struct{ Notes actor.Log[string] }
	diaries := actor.NewType("diary", actor.Options[diary]{})
	notes := actor.LogOf(diaries, func(d *diary) *actor.Log[string] { return &d.Notes })
	write := actor.Handle(diaries, "write", func(ctx context.Context, d *diary, text string) (uint64, error) {
		return d.Notes.Append(ctx, "", strings.Repeat(text, 40_000))
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		// The name of an application's type may look like that of segments.
		types := []actor.Registered{diaries, actor.NewType("diary.log", actor.Options[struct{}]{})}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: types})}
		add := func(key, text string) {
			if _, err := write.Ask(t.Context(), s, key, text); err != nil {
				t.Fatal(err)
			}
			s.Skip(0)
		}
		want := func(key, want string) {
			t.Helper()
			got := ""
			for e, err := range notes.Read(t.Context(), s, key, "") {
				if err != nil {
					t.Fatal(err)
				}
				got += e.Value[:1]
			}
			if got != want {
				t.Errorf("%s has the notes %q, want %q", key, got, want)
			}
		}
		dir := t.TempDir()
		full, next := filepath.Join(dir, "full.snap"), filepath.Join(dir, "next.snap")
		add("a", "1")
		add("b", "2")
		s.expect("snapshot save --type diary "+full, exitOK, "diary@log")
		add("a", "3")
		s.expect("snapshot save --type diary --since "+full+" "+next, exitOK)
		add("a", "4")
		add("b", "5")

		s.expect("snapshot restore "+next, exitConflict)
		want("a", "134")
		s.expect("snapshot restore --overwrite --yes "+next+" diary a", exitOK, "1 key restored", "1 log segment or outcome record restored")
		want("a", "13")
		want("b", "25")

		s.Cluster = chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: types})
		s.expect("snapshot restore "+next+" diary", exitOK, "2 keys restored", "2 log segments or outcome records restored")
		s.expect("snapshot restore "+next+" diary", exitOK, "2 keys had the same state")
		add("a", "6")
		want("a", "136")
		want("b", "2")
	})
}

package chainmail_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

type guest struct {
	Mail  string
	Born  time.Time
	Notes actor.Log[string]
}

// hotel is a cluster with the type guest, whose mails are unique.
type hotel struct {
	*chainmailtest.Cluster
	t     *testing.T
	admin chainmail.Admin
}

func newHotel(t *testing.T, o chainmailtest.Options) *hotel {
	guests := actor.NewType("guest", actor.Options[guest]{})
	actor.Unique(guests, "mail", func(g *guest) []string { return []string{g.Mail} })
	o.Types = append(o.Types, guests)
	c := chainmailtest.New(t, o)
	return &hotel{Cluster: c, t: t, admin: c.Node(0).Admin()}
}

func (h *hotel) export(typ string, o admin.ExportOptions) string {
	h.t.Helper()
	var out strings.Builder
	if _, err := h.admin.Export(h.t.Context(), typ, &out, o); err != nil {
		h.t.Fatal(err)
	}
	return out.String()
}

func (h *hotel) add(key string, delta int64) int64 {
	h.t.Helper()
	sum, err := h.Node(0).Counter().Add(h.t.Context(), key, delta)
	if err != nil {
		h.t.Fatal(err)
	}
	return sum
}

func wantError(t *testing.T, what string, err error, want ...error) {
	t.Helper()
	for _, target := range want {
		if !errors.Is(err, target) {
			t.Errorf("%s: got %v, want %v", what, err, target)
		}
	}
}

const guestRows = `{"key":"ada","state":{"Mail":"a"},"logs":{"Notes":{"first":0,"next":1}}}
{"key":"ada","log":"Notes","entry":{"offset":0,"value":"vegan"}}
{"key":"bob","state":{"Mail":"b"}}
`

func TestAdminImportsWhatItExports(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h, ctx := newHotel(t, chainmailtest.Options{}), t.Context()
		got, err := h.admin.Import(ctx, "guest", strings.NewReader(guestRows), admin.ImportOptions{})
		if err != nil || got.Keys != 2 || got.Entries != 1 {
			t.Fatalf("got %+v, %v, want 2 keys and 1 entry", got, err)
		}
		want := h.export("guest", admin.ExportOptions{})
		for _, isCSV := range []bool{false, true} {
			other := newHotel(t, chainmailtest.Options{Members: 1})
			file := h.export("guest", admin.ExportOptions{CSV: isCSV})
			_, err := other.admin.Import(ctx, "guest", strings.NewReader(file), admin.ImportOptions{CSV: isCSV})
			if got := other.export("guest", admin.ExportOptions{}); err != nil || got != want || strings.HasPrefix(file, "{") == isCSV {
				t.Errorf("from\n%s\ngot %v and\n%s\nwant\n%s", file, err, got, want)
			}
		}
		if n, err := h.admin.Export(ctx, "guest", io.Discard, admin.ExportOptions{Prefix: "a"}); err != nil || n != (admin.Exported{Keys: 1, Entries: 1}) {
			t.Errorf("with a prefix: got %+v, %v, want ada and her entry", n, err)
		}

		const table = "name,mail,born\nbob,new,2001-02-03 04:05\n"
		for _, o := range []admin.ImportOptions{{}, {Overwrite: true, DryRun: true}, {Overwrite: true}} {
			o.KeyColumn = "name"
			got, err := h.admin.Import(ctx, "guest", strings.NewReader(table), o)
			isReplaced := strings.Contains(h.export("guest", admin.ExportOptions{}), `"new"`)
			if err != nil || len(got.Notes) != 1 || isReplaced != (o.Overwrite && !o.DryRun) || (got.Kept == 1) == o.Overwrite {
				t.Errorf("%+v: got %+v, %v, and replaced %t", o, got, err, isReplaced)
			}
		}
	})
}

func TestAdminImportChecksAllRowsFirst(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h, ctx := newHotel(t, chainmailtest.Options{Replicas: 1}), t.Context()
		for _, last := range []string{`{"key":"c","state":{"Mail":[1]}}`, `{"key":"c","state":{"Mail":"a"}}`, `{"key":"bob","state":{}}`, `{"key":`} {
			_, err := h.admin.Import(ctx, "guest", strings.NewReader(guestRows+last), admin.ImportOptions{})
			if !errors.Is(err, chainmail.ErrBadInput) || !strings.HasPrefix(err.Error(), "input:4: ") {
				t.Errorf("%s: got %v, want ErrBadInput in line 4", last, err)
			}
		}
		for text, o := range map[string]admin.ImportOptions{
			"id,Mail\na,b\n": {}, "_key,Mail\na,b\n": {}, "name,Mail\na,b\n": {CSV: true}, guestRows: {KeyColumn: "id"},
		} {
			_, err := h.admin.Import(ctx, "guest", strings.NewReader(text), o)
			if !errors.Is(err, chainmail.ErrBadInput) || !strings.Contains(err.Error(), "ImportOptions.") {
				t.Errorf("%q with %+v: got %v, want ErrBadInput that names an option", text, o, err)
			}
		}
		_, err := h.admin.Import(ctx, "guest", strings.NewReader("--null,Mail\na,b\n"), admin.ImportOptions{KeyColumn: "id"})
		if err == nil || !strings.Contains(err.Error(), `"--null"`) {
			t.Errorf("got %v, want an error that quotes the header as it is", err)
		}
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		_, err = h.admin.Import(canceled, "guest", strings.NewReader(guestRows), admin.ImportOptions{})
		wantError(t, "canceled", err, context.Canceled)
		if got := h.export("guest", admin.ExportOptions{}); got != "" {
			t.Errorf("got %s, want no key", got)
		}
		_, err = h.admin.Import(ctx, "nobody", strings.NewReader(guestRows), admin.ImportOptions{})
		wantError(t, "import of an unknown type", err, rpc.ErrRejected)
		_, err = h.admin.Export(ctx, "guest.unique", io.Discard, admin.ExportOptions{})
		wantError(t, "export of a derived type", err, rpc.ErrRejected)

		h.Kill(2)
		table := "name,sum\n"
		for i := range 20 {
			table += fmt.Sprintf("%d,1\n", i)
		}
		short, done := context.WithTimeout(ctx, 5*time.Second)
		defer done()
		_, err = h.admin.Import(short, "counter", strings.NewReader(table), admin.ImportOptions{KeyColumn: "name"})
		wantError(t, "without an owner", err, chainmail.ErrInterrupted)
	})
}

func TestAdminSavesAndRestores(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h, ctx, dir := newHotel(t, chainmailtest.Options{}), t.Context(), t.TempDir()
		full, changes, guests := filepath.Join(dir, "full"), filepath.Join(dir, "changes"), filepath.Join(dir, "guests")
		save := func(path string, o admin.SaveOptions, wantKeys int) {
			t.Helper()
			if got, err := h.admin.Save(ctx, path, o); err != nil || got.Path != path || got.Keys != wantKeys {
				t.Fatalf("%+v: got %+v, %v, want %d keys", o, got, err, wantKeys)
			}
		}
		h.add("a", 1)
		save(full, admin.SaveOptions{}, 1)
		h.add("b", 2)
		save(changes, admin.SaveOptions{Base: full}, 1)
		save(guests, admin.SaveOptions{Types: []string{"guest"}}, 0)
		save(guests, admin.SaveOptions{Overwrite: true}, 2)
		if running := coordinator.Of(h.Node(0)).Placement().Delivery.Snapshots; len(running) > 0 {
			t.Errorf("got the running snapshots %v, want none", running)
		}
		_, err := h.admin.Save(ctx, full, admin.SaveOptions{})
		wantError(t, "an existing file", err, chainmail.ErrBadInput, fs.ErrExist)
		for path, o := range map[string]admin.SaveOptions{
			full: {Base: changes, Overwrite: true}, full + "1": {Base: full + "0"}, full + "2": {Types: []string{"nobody"}},
			dir: {}, "s3://bucket/x": {}, "": {}, filepath.Join(dir, "missing", "x"): {},
		} {
			_, err := h.admin.Save(ctx, path, o)
			wantError(t, path, err, chainmail.ErrBadInput)
		}

		h.add("a", 10)
		h.add("b", 10)
		got, err := h.admin.Restore(ctx, changes, admin.RestoreOptions{})
		if !errors.Is(err, chainmail.ErrIncomplete) || !slices.Equal(got.Kept, []string{"counter/a", "counter/b"}) {
			t.Errorf("got %+v, %v, want ErrIncomplete with both keys", got, err)
		}
		got, err = h.admin.Restore(ctx, changes, admin.RestoreOptions{Overwrite: true, DryRun: true})
		if err != nil || len(got.Kept) != 2 || h.add("a", 0) != 11 {
			t.Errorf("dry run: got %+v, %v, want both keys, unchanged", got, err)
		}
		os.WriteFile(guests, []byte("no snapshot"), 0o600)
		for _, x := range []struct {
			from string
			admin.RestoreOptions
		}{{full + "0", admin.RestoreOptions{}}, {guests, admin.RestoreOptions{}}, {t.TempDir(), admin.RestoreOptions{}},
			{"", admin.RestoreOptions{}},
			{full, admin.RestoreOptions{Key: "a"}}, {full, admin.RestoreOptions{Type: "counter", Key: "b"}}, {full, admin.RestoreOptions{AsOf: time.Now()}},
		} {
			x.Overwrite = true
			_, err := h.admin.Restore(ctx, x.from, x.RestoreOptions)
			wantError(t, fmt.Sprint(x), err, chainmail.ErrBadInput)
		}
		got, err = h.admin.Restore(ctx, changes, admin.RestoreOptions{Type: "counter", Key: "b", Overwrite: true})
		if a, b := h.add("a", 0), h.add("b", 0); err != nil || got.Written != 1 || a != 11 || b != 2 {
			t.Errorf("one key: got %+v, %v, and the sums %d and %d, want 11 and 2", got, err, a, b)
		}
	})
}

func TestAdminRestoresAScheduledBackupAsOfATime(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		h := newHotel(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			c.Backup = chainmail.Backup{To: dir, Every: 10 * time.Second}
		}})
		h.add("a", 1)
		time.Sleep(30 * time.Second)
		before := time.Now()
		h.add("a", 1)
		time.Sleep(30 * time.Second)
		_, err := h.admin.Restore(t.Context(), dir, admin.RestoreOptions{AsOf: before, Overwrite: true})
		if got := h.add("a", 0); err != nil || got != 1 {
			t.Errorf("got %d, %v, want 1", got, err)
		}
	})
}

func TestAdminReportsARunningRestore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h, ctx, path := newHotel(t, chainmailtest.Options{}), t.Context(), filepath.Join(t.TempDir(), "file")
		if err := member.Of(h.Node(0)).BeginRestore(ctx, membership.RunningRestore{ID: "1", Types: []string{"counter"}}); err != nil {
			t.Fatal(err)
		}
		saved, err := h.admin.Save(ctx, path, admin.SaveOptions{})
		if _, missing := os.Stat(saved.Path); !errors.Is(err, chainmail.ErrFlawed) || missing != nil {
			t.Errorf("during a restore: got %v, %v, want ErrFlawed and a file", err, missing)
		}
		problems, err := h.admin.Problems(ctx)
		if err != nil || len(problems) == 0 || problems[0].Level != admin.LevelBad || !strings.Contains(problems[0].Text, "a restore has paused") {
			t.Errorf("got the problems %v, %v, want the pause", problems, err)
		}
	})
}

func TestAdminRescuesTheKeysWithoutALeader(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h := newHotel(t, chainmailtest.Options{Replicas: 5, Config: func(_ int, c *chainmail.Config) { c.Membership.MaxVoters = 3 }})
		h.Add(2)
		h.add("a", 1)
		h.Kill(1, 2) // each key keeps a majority, but Raft does not
		path := filepath.Join(t.TempDir(), "file")
		saved, err := h.admin.Save(t.Context(), path, admin.SaveOptions{})
		wantError(t, "save", err, chainmail.ErrFlawed, chainmail.ErrNoLeader)
		if _, err := os.Stat(path); saved.Path != path+".uncoordinated" || saved.Keys != 1 || err == nil {
			t.Errorf("got %+v, and %v for the name that was asked for, want one key in another file", saved, err)
		}
		other := newHotel(t, chainmailtest.Options{Members: 1})
		_, err = other.admin.Restore(t.Context(), saved.Path, admin.RestoreOptions{})
		if got := other.add("a", 0); !errors.Is(err, chainmail.ErrFlawed) || got != 1 {
			t.Errorf("restore: got %d, %v, want 1 and ErrFlawed", got, err)
		}
	})
}

func TestAdminFinalizesAnUpgrade(t *testing.T) {
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	newest := upgrade.Supported().Newest
	testenv.VirtualTime(t, func(t *testing.T) {
		upgrade.Features = released[:newest-1]
		h := newHotel(t, chainmailtest.Options{Durable: true})
		for i := range h.Len() {
			h.Stop(i)
		}
		upgrade.Features = released
		h.Restart(0, 1)
		_, err := h.Node(0).Admin().FinalizeUpgrade(t.Context(), admin.UpgradeOptions{})
		wantError(t, "with an older member", err, chainmail.ErrRefused)
		h.Restart(2)
		h.Settle()
		for range 2 {
			if got, err := h.Node(0).Admin().FinalizeUpgrade(t.Context(), admin.UpgradeOptions{}); err != nil || got != newest {
				t.Errorf("got version %d, %v, want %d", got, err, newest)
			}
		}
		_, err = h.Node(0).Admin().FinalizeUpgrade(t.Context(), admin.UpgradeOptions{Type: "nobody"})
		wantError(t, "an unknown type", err, chainmail.ErrRefused)
	})
}

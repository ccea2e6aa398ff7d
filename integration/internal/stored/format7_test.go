package stored

// This file tests the set of store format 7, which is older than the first release. Its snapshots
// are converted, and its stores are refused.

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/store"
	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/process"
	"chainmail/internal/snapshot"
	"chainmail/internal/test/pgtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

// format7 is no release, but has a set like one.
var format7 = process.Release{Version: "format7", Commit: "3b686522cb5ca6dce05bdf78ebfa6cab31ed24de"}

// generate/format7.go has written what this test checks.
func TestFormat7OpenCallsAndChildrenRestore(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	dir, facts := extract(t, format7, "pebble")
	c := startEmpty(t, facts, shop.Format7Types())
	c.world.Open()
	file := filepath.Join(dir, "paused.snap")
	restore := func(args ...string) error {
		return shop.Command(c.Node, append([]string{"snapshot", "restore", file}, args...)...)
	}
	total := func(till string) func() (any, error) {
		return func() (any, error) {
			state, err := shop.GetTill.Ask(c.ctx, c, till, none)
			return state.Total, err
		}
	}
	key := rpc.WithIdempotencyKey

	must(t, restore("--plan"))
	c.want("till/busy after a plan", rpc.ErrNotFound)(total("busy")())
	c.want("restore of a missing key fails", true)(restore("till", "missing") != nil, nil)

	_, err := c.Admin().Restore(c.ctx, file, admin.RestoreOptions{Prefix: "busy"})
	c.want("restore of a prefix is refused", true)(err != nil && strings.Contains(err.Error(), "no prefix selects"), nil)

	must(t, restore("till", "busy"))
	c.want("till/busy while its calls are held", 1)(total("busy")())
	c.want("till that was not named", rpc.ErrNotFound)(total(shop.RefusingTill)())

	c = startEmpty(t, facts, shop.Format7Types())
	c.world.Open()
	must(t, restore("--overwrite", "--yes"))
	c.want("call that had not run", 3)(shop.Add.Ask(c.ctx, c, "busy", 2, key("stored")))
	c.want("call whose answer was in a cursor", 1)(shop.Add.Ask(c.ctx, c, "busy", 1, key("ran")))
	c.want("key of a stored call", rpc.ErrKeyReused)(shop.Add.Ask(c.ctx, c, "busy", 9, key("stored")))
	c.want("till/busy", 3)(total("busy")())
	c.await("call that was refused in a cursor, without a repeat", 4, total(shop.RefusingTill))
	c.want("its repeat", 4)(shop.Add.Ask(c.ctx, c, shop.RefusingTill, 4, key("refused")))
	c.want("call that was refused", 1)(shop.Write.Ask(c.ctx, c, "closed", shop.LineThatWaits, key("refused")))
	c.await("reply that was in a cursor", 7, total("copy"))
	c.want("till/original", 7)(total("original")())
	_, err = c.KV().Put(c.ctx, "voucher", []byte("first"), kv.WithTTL(shop.Delay), key("voucher"))
	must(t, err)
	c.want("kv/voucher after a repeat with a TTL", "second")(c.value("voucher"))
	c.want("lookalike", []string{"no run", "no run", "no run"})(shop.Imitation.Ask(c.ctx, c, "mimic", none))

	must(t, shop.Trips.Cancel(c.ctx, c, "shared"))
	c.want("aborted child", workflow.ErrCanceled)(shop.Legs.Result(c.ctx, c, "out-shared"))
	must(t, shop.Trips.Resume(c.ctx, c, "undoing")) // the compensation joins its child again
	c.awaitMessages(admin.MessageQuery{Type: "trip", Key: "undoing"})
	must(t, shop.Delivered.Send(c.ctx, c, shop.Legs, "back-undoing", "ada"))
	c.want("run that a child has compensated", shop.ErrRefused)(shop.Trips.Result(c.ctx, c, "undoing"))
	c.want("metadata of a run", "cy")(shop.Legs.Result(c.ctx, c, "back-undoing"))
}

// Imported calls take effect once through later snapshots and restores, whether they have run by then or not.
func TestFormat7CallsStayWithTheirEffects(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	dir, facts := extract(t, format7, "pebble")
	c := startEmpty(t, facts, shop.Format7Types())
	c.world.Open()
	save := func(file string, flags ...string) {
		must(t, shop.Command(c.Node, append([]string{"snapshot", "save", filepath.Join(dir, file)}, flags...)...))
	}
	overwrite := func(file string, only ...string) {
		args := []string{"snapshot", "restore", "--overwrite", "--yes", filepath.Join(dir, file)}
		must(t, shop.Command(c.Node, append(args, only...)...))
	}
	wantTotal := func(when string, want int) {
		t.Helper()
		c.awaitMessages(admin.MessageQuery{Type: "@outcome"})
		c.want("till/busy "+when, shop.Till{Total: want})(shop.GetTill.Ask(c.ctx, c, "busy", none))
	}
	wantEachOnce := func(after string) {
		t.Helper()
		c.want("call that had not run, "+after, 3)(shop.Add.Ask(c.ctx, c, "busy", 2, rpc.WithIdempotencyKey("stored")))
		c.want("call that had run, "+after, 1)(shop.Add.Ask(c.ctx, c, "busy", 1, rpc.WithIdempotencyKey("ran")))
		wantTotal(after, 3)
	}

	must(t, shop.Command(c.Node, "messages", "pause"))
	overwrite("paused.snap")
	save("pending.snap")
	save("records.snap", "--type", "@outcome")
	must(t, shop.Command(c.Node, "messages", "resume"))
	wantEachOnce("after the first restore")
	save("completed.snap")
	overwrite("records.snap")
	wantTotal("after a restore without the receiver", 3)
	overwrite("paused.snap", "till", "busy")
	wantTotal("while the calls are held", 1)

	for _, file := range []string{"completed.snap", "pending.snap"} {
		c = startEmpty(t, facts, shop.Format7Types())
		c.world.Open()
		overwrite(file)
		wantEachOnce("after a restore of " + file)
	}
}

// A member of 0.1.0 would not find the imported outcomes, and would run their calls again.
func TestFormat7NeedsFinalUpgrade(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	old, _ := extract(t, format7, "pebble")
	dir, facts := extract(t, process.Releases[0], "pebble")
	c := start(t, dir, facts, func(*chainmail.Config) {})
	must(t, shop.SetTransferRate(c.ctx, c.Node, 0))
	_, err := c.Coordinator().Wait(c.ctx, facts.Change)
	must(t, err)
	c.awaitReady()
	restore := []string{"snapshot", "restore", filepath.Join(old, "full.snap"), "--overwrite", "--yes", "--plan"}
	c.want("restore at version 1 fails", true)(shop.Command(c.Node, restore...) != nil, nil)
	must(t, shop.Command(c.Node, "upgrade", "finalize", "--yes"))
	must(t, shop.Command(c.Node, restore...))
}

// With --type, the head of a snapshot of 0.1.0 is like one of format 7.
func TestConversionLeavesPagesOfVersion1Alone(t *testing.T) {
	t.Parallel()
	// The converted pages of format 7 add cursors with outcomes, and more kinds of children.
	for release, file := range map[process.Release]string{process.Releases[0]: "incremental.snap", format7: "paused.snap"} {
		dir, _ := extract(t, release, "pebble")
		chain, err := snapshot.Open(filepath.Join(dir, file))
		must(t, err)
		defer chain.Close()
		count := 0
		for k, err := range chain.Converted(hasMethod) {
			must(t, err)
			got, err := convert(t, k)
			if err != nil || !maps.EqualFunc(got.Pages, k.Pages, bytes.Equal) {
				t.Errorf("%s/%s of %s: got %q, %v, want %q", k.Type, k.Key, release.Version, got.Pages, err, k.Pages)
			}
			count++
		}
		if count < 100 {
			t.Errorf("got %d keys of %s, want at least 100", count, release.Version)
		}
	}
}

func TestConversionRefusesUndecodablePages(t *testing.T) {
	t.Parallel()
	dir, _ := extract(t, format7, "pebble")
	chain, err := snapshot.Open(filepath.Join(dir, "paused.snap"))
	must(t, err)
	defer chain.Close()
	untried := map[string]string{ // the beginning of a page's name, and a type
		"@remind/": "journal", "@msg/pending/in/": "till", "@msg/pending/out/": "@call", "@msg/delayed/": "journal",
		"@msg/dead/": "journal", "request": "@call", "outcome": "@call", "@expiry": "@call", "Job": "cron",
		"Origin": "parcel", "Parents/": "parcel",
	}
	for k, err := range chain.Keys() {
		must(t, err)
		for page, data := range k.Pages {
			for prefix, typ := range untried {
				if typ != k.Type || !strings.HasPrefix(page, prefix) {
					continue
				}
				delete(untried, prefix)
				cut := snapshot.Key{Type: k.Type, Key: k.Key, Pages: maps.Clone(k.Pages)}
				cut.Pages[page] = data[:len(data)/2]
				_, err := convert(t, cut)
				if !errors.Is(err, snapshot.ErrVersion) || !strings.Contains(err.Error(), k.Type+"/"+k.Key) {
					t.Errorf("half of page %q of %s/%s: got %v, want an error that names the key", page, k.Type, k.Key, err)
				}
			}
		}
	}
	if len(untried) > 0 {
		t.Errorf("got no pages for %v, want one for each", untried)
	}
}

// hasMethod stands for a cluster with the types of package shop.
func hasMethod(typ, _ string) bool {
	return slices.Contains([]string{"cron", "order", "parcel", "trip", "leg"}, typ)
}

// convert saves k in a file whose head tells no version, and returns the first key of its conversion.
func convert(t *testing.T, k snapshot.Key) (snapshot.Key, error) {
	t.Helper()
	var page snapshot.Page
	page.Keys = []snapshot.Key{k}
	var b bytes.Buffer
	w := snapshot.NewWriter(&b, snapshot.Head{SavedTypes: []string{"kv"}}, nil)
	must(t, errors.Join(w.Write(&page), w.Close()))
	path := filepath.Join(t.TempDir(), "key.snap")
	must(t, os.WriteFile(path, b.Bytes(), 0o600))
	chain, err := snapshot.Open(path)
	must(t, err)
	defer chain.Close()
	for k, err := range chain.Converted(hasMethod) {
		return k, err
	}
	return snapshot.Key{}, nil
}

func TestFormat7DirectoryIsRefusedUntouched(t *testing.T) {
	t.Parallel()
	dir, _ := extract(t, format7, "pebble")
	checkRefused(t, dir, func(*chainmail.Config) {})
}

func TestFormat7DatabaseIsRefusedUntouched(t *testing.T) {
	t.Parallel()
	postgres := pgtest.StartInGate(t)
	dir, _ := extract(t, format7, "postgres")
	dump, err := os.ReadFile(filepath.Join(dir, "dump.sql"))
	must(t, err)
	must(t, postgres.Load(dump))
	before, err := postgres.Dump()
	must(t, err)
	checkRefused(t, dir, func(cfg *chainmail.Config) {
		cfg.Store = chainmail.StorePostgres
		cfg.StoreDSN = postgres.DSN()
	})
	after, err := postgres.Dump()
	must(t, err)
	if !bytes.Equal(after, before) {
		t.Error("got another dump after the refused start, want the same")
	}
}

// checkRefused starts a member on the data in dir. It must fail with the steps, and change no file.
func checkRefused(t *testing.T, dir string, edit func(*chainmail.Config)) {
	t.Helper()
	before := readTree(t, dir)
	_, err := chainmailtest.NewNetwork(t).Start(members[0], func(cfg *chainmail.Config) {
		cfg.ClusterName = clusterName
		cfg.DataDir = filepath.Join(dir, members[0])
		edit(cfg)
	})
	if !errors.Is(err, store.ErrFormat) {
		t.Fatalf("got %v, want %v", err, store.ErrFormat)
	}
	for _, step := range []string{"format 7", "old binary", "cluster snapshot save", "cluster snapshot restore"} {
		if !strings.Contains(err.Error(), step) {
			t.Errorf("got %q, want %q in it", err, step)
		}
	}
	if !maps.Equal(readTree(t, dir), before) {
		t.Error("got other files after the refused start, want the same names and bytes")
	}
}

// readTree returns the content of each file below dir, and "" for each directory.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	tree := map[string]string{}
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var data []byte
		if err == nil && !entry.IsDir() {
			data, err = os.ReadFile(path)
		}
		tree[path] = string(data)
		return err
	}))
	return tree
}

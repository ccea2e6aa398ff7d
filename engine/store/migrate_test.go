package store_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/engine/store/pebble"
	"chainmail/engine/store/postgres"
	"chainmail/internal/test/pgtest"
	"chainmail/internal/upgrade"
)

// The migrations of these tests convert records of a kind that the store does not use. There are
// enough of them for several batches.
const (
	oldKind, newKind = 3, 4
	migratedRecords  = 2500
)

var laterVersion = upgrade.Supported().Newest + 1

// appendMark would show if it ran twice for a record.
func appendMark(key, value []byte) ([]store.Op, error) {
	if key[0] != oldKind {
		return nil, nil
	}
	return []store.Op{{Key: bytes.Clone(key), Value: append(bytes.Clone(value), '!')}}, nil
}

func moveToNewKind(key, value []byte) ([]store.Op, error) {
	if key[0] != oldKind {
		return nil, nil
	}
	return []store.Op{{Key: bytes.Clone(key)}, {Key: append([]byte{newKind}, key[1:]...), Value: bytes.Clone(value)}}, nil
}

func numberedRecords(kind byte, suffix string) map[string]string {
	all := map[string]string{}
	for i := range migratedRecords {
		all[fmt.Sprintf("%c%04d", kind, i)] = fmt.Sprint(i, suffix)
	}
	return all
}

// prepare stores a copy, the numbered records, and a placement with a cluster version.
func prepare(t *testing.T, open storetest.Open, cluster int) (want storetest.Model, format int) {
	t.Helper()
	var backend store.Backend
	s, start := storetest.Open(func(o store.Owner) (_ store.Backend, err error) {
		backend, err = open(o)
		return backend, err
	}).Must(t)
	want = storetest.Model{}
	puts := []protocol.Put{want.Put(storetest.Copy("key", "value", 1))}
	var batch store.Batch
	for key, value := range numberedRecords(oldKind, "") {
		batch.Ops = append(batch.Ops, store.Op{Key: []byte(key), Value: []byte(value)})
	}
	placement := &protocol.Placement{Cluster: cluster}
	if err := errors.Join(s.Apply(t.Context(), puts, placement), backend.Write(t.Context(), &batch), s.Close()); err != nil {
		t.Fatal(err)
	}
	return want, start.Format
}

func checkMigrated(t *testing.T, open storetest.Open, copies storetest.Model, format int, want map[string]string) {
	t.Helper()
	s, start := open.Must(t)
	if err := errors.Join(copies.Diff(s), s.Close()); err != nil || start.Format != format {
		t.Fatalf("got format %d and error %v, want format %d", start.Format, err, format)
	}
	backend, err := open(storetest.Owner)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	err = backend.Scan([]byte{oldKind}, []byte{newKind + 1}, func(key, value []byte) bool {
		got[string(key)] = string(value)
		return true
	})
	if err := errors.Join(err, backend.Close()); err != nil || !maps.Equal(got, want) {
		t.Errorf("got error %v and %d records, want %d with other values", err, len(got), len(want))
	}
}

var errCrash = errors.New("crash")

// crashing fails at one of the points before and after each write, which it counts down.
type crashing struct {
	store.Backend
	points *int
}

func (b crashing) Write(ctx context.Context, batch *store.Batch) error {
	if *b.points--; *b.points == 0 {
		return errCrash
	}
	err := b.Backend.Write(ctx, batch)
	if *b.points--; *b.points == 0 {
		return errCrash
	}
	return err
}

// openAndCrash reports whether a start has reached the given point.
func openAndCrash(t *testing.T, open storetest.Open, point int) bool {
	t.Helper()
	s, _, err := storetest.Open(func(o store.Owner) (store.Backend, error) {
		b, err := open(o)
		return crashing{b, &point}, err
	}).Store(storetest.Owner)
	if err == nil {
		err = s.Close()
	}
	if err != nil && !errors.Is(err, errCrash) {
		t.Fatal(err)
	}
	return err != nil
}

func inMemory(*testing.T) storetest.Open { return (&place{records: store.NewMemory()}).open }

func inPebble(*testing.T) storetest.Open {
	cfg := pebble.Config{Dir: "copies", FS: vfs.NewMem(), MemoryBytes: 8 << 20, Logger: hclog.NewNullLogger()}
	return func(store.Owner) (store.Backend, error) { return pebble.Open(cfg) }
}

func inPostgres(t *testing.T) storetest.Open {
	dsn := pgtest.Start(t).DSN()
	return func(o store.Owner) (store.Backend, error) {
		return postgres.Open(t.Context(), postgres.Config{DSN: dsn, Owner: o})
	}
}

func TestMigrationsSurviveACrashAtEachWrite(t *testing.T) {
	for name, fresh := range map[string]func(*testing.T) storetest.Open{"memory": inMemory, "pebble": inPebble} {
		t.Run(name, func(t *testing.T) {
			store.AddMigration(t, laterVersion, appendMark)
			format := store.AddMigration(t, laterVersion, moveToNewKind)
			point := 1
			for hasCrashed := true; hasCrashed; point++ {
				open := fresh(t)
				copies, _ := prepare(t, open, laterVersion)
				hasCrashed = openAndCrash(t, open, point)
				checkMigrated(t, open, copies, format, numberedRecords(newKind, "!"))
			}
			if point < 2*6 {
				t.Errorf("got %d points to crash at, want two for each of at least 6 batches", point)
			}
		})
	}
}

func TestMigrationsAdvanceThoughEachStartCrashes(t *testing.T) {
	for name, fresh := range map[string]func(*testing.T) storetest.Open{"pebble": inPebble, "postgres": inPostgres} {
		t.Run(name, func(t *testing.T) {
			store.AddMigration(t, laterVersion, appendMark)
			format := store.AddMigration(t, laterVersion, moveToNewKind)
			open := fresh(t)
			copies, _ := prepare(t, open, laterVersion)
			const beforeSecondWrite = 3
			for starts := 0; openAndCrash(t, open, beforeSecondWrite); starts++ {
				if starts > 20 {
					t.Fatal("the migration does not end")
				}
			}
			checkMigrated(t, open, copies, format, numberedRecords(newKind, "!"))
		})
	}
}

func TestMigrationWaitsForItsClusterVersion(t *testing.T) {
	first := store.AddMigration(t, laterVersion, appendMark)
	store.AddMigration(t, laterVersion+1, moveToNewKind)

	open := inMemory(t)
	copies, _ := prepare(t, open, laterVersion-1)
	checkMigrated(t, open, copies, first-1, numberedRecords(oldKind, ""))

	open = inMemory(t)
	copies, _ = prepare(t, open, laterVersion)
	checkMigrated(t, open, copies, first, numberedRecords(oldKind, "!"))
}

func TestOlderBinaryRefusesAStoreOnceItsMigrationHasBegun(t *testing.T) {
	open := inMemory(t)
	prepare(t, open, laterVersion)
	t.Run("newer binary", func(t *testing.T) {
		store.AddMigration(t, laterVersion, appendMark)
		const afterFirstWrite = 2
		openAndCrash(t, open, afterFirstWrite)
	})
	if _, _, err := open.Store(storetest.Owner); !errors.Is(err, store.ErrFormat) {
		t.Errorf("got %v, want %v", err, store.ErrFormat)
	}
}

func TestMigrationStopsAtARecordThatItCannotConvert(t *testing.T) {
	open := inMemory(t)
	copies, _ := prepare(t, open, laterVersion)
	t.Run("faulty binary", func(t *testing.T) {
		store.AddMigration(t, laterVersion, func(key, value []byte) ([]store.Op, error) {
			if string(value) == "1500" {
				return nil, errors.New("too short")
			}
			return appendMark(key, value)
		})
		if _, _, err := open.Store(storetest.Owner); !errors.Is(err, store.ErrDamaged) {
			t.Errorf("got %v, want %v", err, store.ErrDamaged)
		}
	})
	format := store.AddMigration(t, laterVersion, appendMark)
	checkMigrated(t, open, copies, format, numberedRecords(oldKind, "!"))
}

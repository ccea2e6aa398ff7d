// Command generate runs a cluster with the types of package shop, stores every kind of page in it,
// and kills its members in the middle of a change. It leaves their data in the working directory.
// Package stored builds it with the source of the release whose set it writes.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	_ "chainmail/engine/store/postgres" // for -dsn
	"chainmail/integration/internal/stored/shop"
)

const (
	// raftSnapshotEntries is more than the number of entries after which Raft takes a snapshot.
	raftSnapshotEntries = 8300
	// transferRate, in bytes per second, is so low that the change cannot end.
	transferRate = 256
	// timeout bounds the whole program. Raft looks only every few minutes whether a snapshot is due.
	timeout = 20 * time.Minute
)

// generator writes the data of one cluster.
type generator struct {
	*chainmailtest.Cluster
	ctx   context.Context
	world *shop.World
	facts shop.Facts
}

func main() {
	dsn := flag.String("dsn", "", "store the copies in this PostgreSQL database, and take no snapshots")
	isFormat7 := flag.Bool("format7", false, "write the set of store format 7")
	flag.Parse()
	types, generate := shop.Types(), (*generator).generate
	if *isFormat7 {
		types, generate = shop.Format7Types(), (*generator).generateFormat7
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	g := &generator{ctx: ctx, world: shop.NewWorld()}
	if *dsn == "" {
		writeFounded(ctx)
	}
	g.Cluster = chainmailtest.New(program{ctx}, chainmailtest.Options{
		Members: 2, Durable: true, Types: types, Dependencies: []any{g.world}, Heartbeat: time.Second,
		Config: func(_ int, cfg *chainmail.Config) {
			cfg.DataDir = cfg.NodeID
			if *dsn != "" {
				cfg.Store = chainmail.StorePostgres
				cfg.StoreDSN = *dsn
			}
		},
	})
	g.Standby(1)
	generate(g, *dsn == "")
	check(os.WriteFile("facts.json", must(json.MarshalIndent(g.facts, "", "\t")), 0o600))
}

func (g *generator) generate(takesSnapshots bool) {
	g.steer()
	if takesSnapshots {
		for i := range raftSnapshotEntries {
			g.setTransferRate(1<<30 + i)
		}
	}
	g.writeAll(takesSnapshots)
	if takesSnapshots {
		g.await("each member has a Raft snapshot", func() bool {
			return len(must(filepath.Glob("m?/raft/snapshots/*[0-9]/state.bin"))) >= g.Len()
		})
	}
	g.beginErasure()
	g.beginChange()
	g.crash()
}

// writeAll stores every kind of page.
func (g *generator) writeAll(takesSnapshots bool) {
	g.facts.Began = time.Now().UTC()
	g.writeStates()
	g.writeTimers()
	g.writeMessages()
	g.writeEvents()
	g.writeLogs()
	g.writeErasure()
	g.writeRuns()
	g.writeVersion5()
	if takesSnapshots {
		check(shop.Command(g.Node(0), "snapshot", "save", "full.snap"))
	}
	// After a restart, Pebble has the data so far in tables, and only the rest in its WAL.
	g.Restart(0, 1, 2)
	g.Settle()
	g.writeIncrement()
	if takesSnapshots {
		check(shop.Command(g.Node(0), "snapshot", "save", "incremental.snap", "--since", "full.snap"))
	}
}

// beginChange adds the standby to the ring, and returns when it has some copies.
func (g *generator) beginChange() {
	g.setTransferRate(transferRate)
	request := admin.ChangeRequest{Add: []string{"m2"}, Accept: []string{admin.WarnReplicas}}
	g.facts.Change = must(g.Node(0).Coordinator().Submit(g.ctx, request)).ID
	g.await("m2 has copies", func() bool {
		isFilling := func(m admin.MemberStatus) bool { return m.ID == "m2" && m.TakenKeys > 0 }
		return slices.ContainsFunc(g.Node(0).Admin().Members(g.ctx), isFilling)
	})
}

// crash kills all members, and completes the facts.
func (g *generator) crash() {
	if p := must(g.Node(0).Coordinator().Progress(g.ctx, g.facts.Change)); p.Stage != "copy" {
		log.Fatalf("the change is not copying any more; lower transferRate: %v", p)
	}
	g.facts.Incarnations = map[string]uint64{}
	for i := range g.Len() {
		g.facts.Incarnations[g.Node(i).ID()] = g.Node(i).Admin().Incarnation()
	}
	g.facts.Histories = must(shop.Histories(g.ctx, g))
	g.Kill(0, 1, 2)
	g.facts.StepIDs = g.world.StepIDs()
	g.facts.Ended = time.Now().UTC()
}

// setTransferRate adds one entry to the Raft log.
func (g *generator) setTransferRate(bytesPerSecond int) {
	check(shop.SetTransferRate(g.ctx, g.Node(0), bytesPerSecond))
}

func (g *generator) await(what string, isMet func() bool) {
	log.Print("waiting until ", what)
	for !isMet() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-g.ctx.Done():
			log.Fatalf("not within %s: %s", timeout, what)
		}
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// program is the chainmailtest.TB of a program that is no test. The end of the process cleans up.
type program struct{ ctx context.Context }

func (program) Helper()                           {}
func (program) Cleanup(func())                    {}
func (program) Name() string                      { return "shop" }
func (p program) Context() context.Context        { return p.ctx }
func (program) TempDir() string                   { return "." }
func (program) ArtifactDir() string               { return "." }
func (program) Errorf(format string, args ...any) { log.Fatalf(format, args...) }
func (program) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

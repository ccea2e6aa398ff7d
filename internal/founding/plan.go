package founding

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/logs"
	"chainmail/internal/backup"
	"chainmail/internal/member"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// CheckHead returns an error if no cluster can be founded from a snapshot, as far as that shows without its keys.
func CheckHead(in *snapshot.Chain) error {
	if in.MayHaveFormat7() {
		return needsRestore("may contain pages of store format 7")
	}
	s := restore.Summary{Head: in.Head, Restoring: in.End.Restoring}
	return checkFlaw(&s)
}

func checkFlaw(s *restore.Summary) error {
	if flaw, isFlawed := errors.AsType[*restore.FlawError](s.Flaw()); isFlawed {
		return needsRestore(flaw.Flaw)
	}
	return nil
}

func needsRestore(why string) error {
	return fmt.Errorf("it %s; bootstrap without a snapshot, and then run: cluster snapshot restore FILE --overwrite", why)
}

// planner verifies a snapshot for the cluster with the placement p, which has the founders on its ring. It tries
// each conversion, because nothing but a new beginning helps if one fails later.
type planner struct {
	p         *membership.Placement
	plan      membership.FoundingPlan
	converter *converter

	importsUntil due.Wall
	pinnedTo     map[string]map[string]bool // by type: the members that its keys name, if the ring lacks them
}

// makePlan reads a whole snapshot, and returns the command that lets the founders load it.
func makePlan(ctx context.Context, p *membership.Placement, in *backup.Snapshot, now due.Wall, entries *atomic.Int64,
) (membership.FoundingCommand, error) {
	if err := CheckHead(in.Chain); err != nil {
		return membership.FoundingCommand{}, err
	}
	pl := &planner{p: p, pinnedTo: map[string]map[string]bool{}}
	pl.plan = membership.FoundingPlan{File: in.Path, SHA256: hex.EncodeToString(in.End.SHA256), At: uint64(now)}
	pl.converter = newConverter(p, &pl.plan, in.Head)
	pl.converter.schemas = lowestSchemas(p)
	r, err := restore.PlanWhole(p, in.Chain, func(k snapshot.Key) error {
		entries.Add(1)
		return cmp.Or(ctx.Err(), pl.visit(k))
	})
	if err != nil {
		return membership.FoundingCommand{}, err
	}
	if err := checkFlaw(r.Summary); err != nil {
		return membership.FoundingCommand{}, err
	}
	if r.NeedsOwners {
		return membership.FoundingCommand{}, needsRestore("contains only some types, which have saved work or a change feed")
	}
	return pl.command(r), nil
}

func (pl *planner) visit(saved snapshot.Key) error {
	k := protocol.Key{Type: saved.Type, Name: saved.Key}
	pl.plan.Entries++
	if restore.IsClaim(k.Type) {
		return nil
	}
	pl.notePin(k)
	if dedup.IsImported(k.Type, k.Name) {
		pl.importsUntil = max(pl.importsUntil, dedup.ImportExpiresAt(saved.Pages, pl.converter.now))
	}
	if restore.IsSegment(saved) {
		pl.plan.Segments++
		return nil
	}
	pages, err := pl.converter.convertKey(saved)
	all := protocol.NewPages(pages)
	if err == nil && logs.MayHaveSegments(k, all) {
		err = logs.Listings{}.Add(k, all, func(protocol.Key) bool { return false })
	}
	if err != nil {
		return fmt.Errorf("key %s: %w", k.Hashed(), err)
	}
	if !protocol.IsRecordType(k.Type) && (all.HasState() || all.HasPrefix(protocol.MessagePrefix)) {
		pl.plan.Keys++
	}
	return nil
}

// notePin notes the member that a key would need. The count of an abandoned type is known only after the last key.
func (pl *planner) notePin(k protocol.Key) {
	typ := k.Actor().Type
	_, isRegistered := pl.p.Replicas[typ]
	if isRegistered && pl.p.Count(k.Type) != membership.Pinned {
		return
	}
	// Names that only look pinned must not fill the memory.
	if to, isMissing := member.MissingPin(pl.p, k, membership.Pinned); isMissing && len(pl.pinnedTo[typ]) < maxMissingMembers {
		if pl.pinnedTo[typ] == nil {
			pl.pinnedTo[typ] = map[string]bool{}
		}
		pl.pinnedTo[typ][to] = true
	}
}

// maxMissingMembers bounds the members that a plan names for one type.
const maxMissingMembers = 256

func (pl *planner) command(r restore.Whole) membership.FoundingCommand {
	cmd := membership.FoundingCommand{From: pl.p.Founding.From, Plan: &pl.plan, Restore: r.Pause, ImportsUntil: uint64(pl.importsUntil)}
	missing := map[string]bool{}
	for _, t := range r.Summary.Types {
		cmd.Types = append(cmd.Types, t.Type)
		if pl.hasSavedIndexes(t.Type, r.Summary.Indexes[t.Type]) {
			pl.plan.Indexed = append(pl.plan.Indexed, t.Type)
		}
		if pl.p.Count(t.Type) == membership.Pinned || r.Pause.NewTypes[t.Type] == membership.Pinned {
			maps.Copy(missing, pl.pinnedTo[t.Type])
		}
	}
	pl.plan.MissingMembers = slices.Sorted(maps.Keys(missing))
	pl.plan.AbandonedTypes = r.AbandonedTypes
	return cmd
}

// hasSavedIndexes reports whether the founders' programs have exactly the indexes that the saved cluster had.
func (pl *planner) hasSavedIndexes(typ string, saved protocol.IndexSet) bool {
	definitions := definitionsOf(pl.p)[typ]
	return saved != "" && len(definitions) > 0 && !slices.ContainsFunc(definitions, func(t membership.Type) bool {
		return snapshot.IndexSetOf(new(membership.Placement), typ, t.Indexes) != inFirstBuilds(saved)
	})
}

// definitionsOf returns the types of the founders' programs, by name.
func definitionsOf(p *membership.Placement) map[string][]membership.Type {
	all := map[string][]membership.Type{}
	for _, id := range p.Founders {
		m, _ := p.Member(id)
		types, _ := p.TypesOf(m)
		for _, t := range types {
			all[t.Name] = append(all[t.Name], t)
		}
	}
	return all
}

func lowestSchemas(p *membership.Placement) map[string]int {
	versions := map[string]int{}
	for name, all := range definitionsOf(p) {
		versions[name] = slices.MinFunc(all, func(a, b membership.Type) int { return a.Schema - b.Schema }).Schema
	}
	return versions
}

package inprocess

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
)

// rolloutPairs are the cases of TestSchemaRolloutPairs. The events are: half of cardTTL passes and
// one member is upgraded; the others are upgraded; the other half passes.
var rolloutPairs = map[string]func(*pair, string){
	"delete": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		p.next()
		p.next()
		p.write(key, edit{Deletes: true}) // converts and deletes in one commit
		p.wantSum(key, -1)
		p.write(key, edit{Add: 2})
		p.wantSum(key, 2)
	},
	"TTL": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		p.next()
		p.next()
		p.want("the converted sum", must(p.get.Ask(p.ctx, p, key, actor.None{})), 100)
		p.next()
		p.wantSum(key, -1)
	},
	"watch": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		p.next()
		sums := p.watch(key)
		p.write(key, edit{Add: 1})
		p.want("changes in the earlier schema", sums(), []int{200})
		p.next()
		must(p.get.Ask(p.ctx, p, key, actor.None{}))
		p.want("changes by the conversion", sums(), []int{200})
		p.write(key, edit{Add: 1})
		p.want("changes in the new schema", sums(), []int{201})
		_, err := testenv.First(cardsV0.cards.Watch(p.ctx, p, key))
		p.wantError("a watcher with the earlier program, whose sums have another unit", err, rpc.ErrUnavailable)
	},
	"index": func(p *pair, key string) {
		p.write(key, edit{Add: 1, Mail: key})
		p.next()
		p.wantDuplicate("rival", edit{Mail: key})
		var hits []string
		for h, err := range cardsV0.bySum.Find(p.ctx, p.Node(1), 1) {
			hits = append(hits, must(h, err).Key)
		}
		p.want("the earlier program finds the key during the rollout", slices.Contains(hits, key), true)
		_, err := p.bySum.Count(p.ctx, p, 100)
		p.wantError("a query of the later program during the rollout", err, rpc.ErrUnavailable)
		p.next()
		p.wantDuplicate("rival", edit{Mail: key})
		p.want("hits for the earlier and the converted sum", []string{p.withSum(1), p.withSum(100)}, []string{"", key})
	},
	"idempotency key": func(p *pair, key string) {
		for range 2 {
			p.want("the first outcome", p.write(key, edit{Add: 1}, once), 1)
			p.next()
		}
		p.want("the first outcome", p.write(key, edit{Add: 1}, once), 1)
		p.want("a new call", p.write(key, edit{Add: 1}, rpc.WithIdempotencyKey("other")), 101)
	},
	"message": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		p.post("sender", order{To: key, Edits: []edit{{Add: 2}}, Delay: cardTTL * 3 / 4})
		p.next()
		p.next()
		must(p.get.Ask(p.ctx, p, "sender", actor.None{})) // converts the sender
		p.next()
		p.wantSum(key, 102)
	},
	"workflow": func(p *pair, key string) {
		p.startJob(key, key, edit{Add: 1}, edit{Add: 2})
		p.next()
		p.next()
		p.want("output", p.finishJob(key), 102)
	},
	"topic": func(p *pair, key string) {
		must(0, p.onLog.Subscribe(p.ctx, p, key))
		p.publish(key, edit{Add: 1})
		p.next()
		p.next()
		must(p.get.Ask(p.ctx, p, key, actor.None{}))
		p.publish(key, edit{Add: 2})
		p.want("the feed", p.changes(key), []int{100, 100, 102})
	},
	"restore": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		saved, newer := p.backup("card", key, 0), map[string][]byte{kinds.SchemaPage: []byte("1")}
		p.next()
		_, err := restoretest.Key(p.ctx, p.Node(0), "card", key, newer, true)
		p.wantError("a restore of the later version during the rollout", err, rpc.ErrRejected)
		p.next()
		p.write(key, edit{Add: 2})
		p.restore("card", key, saved)
		p.want("the sum after the restore", p.write(key, edit{Add: 4}), 104)
	},
	"erase": func(p *pair, key string) {
		during, after := key+"-during", key+"-after"
		p.write(during, edit{Add: 1, Mail: during})
		p.write(after, edit{Add: 1, Mail: after})
		p.next()
		p.erase(during)
		p.next()
		p.erase(after)
		for erased, mail := range map[string]string{during: after, after: during} {
			p.want("the highest sum in the feed", slices.Max(p.changes(erased)), -1)
			p.write(erased, edit{Add: 2, Mail: mail})
			p.wantSum(erased, 2)
		}
	},
}

func TestSchemaRolloutPairs(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		programs := []*cardProgram{cardsV0, cardsV0, cardsV0}
		p := newPair(t, chainmailtest.Options{Config: func(i int, c *chainmail.Config) { c.Types = programs[i].types() }})
		upgrade := func(members ...int) {
			for _, i := range members {
				p.Stop(i)
				programs[i] = cardsV1
				p.Restart(i)
				p.Settle()
			}
		}
		p.acrossEvents(rolloutPairs, func() { p.Skip(cardTTL / 2); upgrade(0) }, func() { upgrade(1, 2) }, func() { p.Skip(cardTTL / 2) })
	})
}

// changePairs are the cases of TestChangeOfMembersPairs. The events are: all members are replaced by
// ones with the later schema version; an hour passes.
var changePairs = map[string]func(*pair, string){
	"TTL": func(p *pair, key string) {
		p.write(key, edit{Add: 1, TTL: time.Hour})
		p.next()
		p.wantSum(key, 100)
		p.next()
		p.want("the feed has the expiry, without a read of the key", slices.Contains(p.changes(key), -1), true)
	},
	"idempotency key": func(p *pair, key string) {
		p.write(key, edit{Add: 1}, once)
		p.next()
		p.want("a repeat", p.write(key, edit{Add: 1}, once), 1)
		p.wantSum(key, 100)
	},
	"workflow": func(p *pair, key string) {
		p.startJob(key, key, edit{Add: 1}, edit{Add: 2})
		p.next()
		p.want("output", p.finishJob(key), 102)
	},
	"schema rollout": func(p *pair, key string) {
		p.write(key, edit{Add: 1})
		p.next()
		p.want("the converted sum", p.write(key, edit{Add: 2}), 102)
	},
	"restore": func(p *pair, key string) { // the pre-image moves with the other keys
		p.write(key, edit{Add: 1})
		p.Skip(0)
		snapshot := must(member.Of(p.Any()).BeginSnapshot(p.ctx))
		p.Settle() // until every engine knows of the snapshot
		p.post("sender", order{To: key, Edits: []edit{{Add: 2}}})
		p.wantSum(key, 300)
		p.next()
		p.restore("card", key, p.backup("card", key, snapshot))
		must(0, member.Of(p.Any()).EndSnapshot(p.ctx, snapshot))
		p.wantSum(key, 100)
	},
}

func TestChangeOfMembersPairs(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		p := newPair(t, chainmailtest.Options{Config: func(i int, c *chainmail.Config) {
			if i < 3 {
				c.Types = cardsV0.types()
			}
		}})
		p.acrossEvents(changePairs, func() { p.Change(3, 0, 1, 2) }, func() { p.Skip(time.Hour) })
	})
}

// legacyCards has no index, so a restore does not convert its keys.
var (
	legacyCards = actor.NewType("legacy", actor.Options[card]{SchemaVersion: 1, Migrate: migrateCard})
	editLegacy  = actor.Handle(legacyCards, "edit", func(ctx context.Context, c *card, e edit) (int, error) { return e.apply(ctx, c) })
)

func (p *pair) replicas(k protocol.Key) []string {
	return slices.Sorted(slices.Values(must(p.Any().Admin().Locate(k.Type, k.Name)).Replicas))
}

// lossReplicas returns the replicas of the keys that TestDeclaredLossPairs sets back.
func (p *pair) lossReplicas() []string { return p.replicas(protocol.Key{Type: "log", Name: "0"}) }

// pick returns a name for which the loss sets a key back, or for which it does not.
func (p *pair) pick(goesBack bool, key func(name string) protocol.Key) string {
	for i := 0; ; i++ {
		if name := fmt.Sprint(p.name, i); slices.Equal(p.replicas(key(name)), p.lossReplicas()) == goesBack {
			return name
		}
	}
}

func (p *pair) lost(typ string) string {
	return p.pick(true, func(name string) protocol.Key { return protocol.Key{Type: typ, Name: name} })
}

func (p *pair) kept(typ string) string {
	return p.pick(false, func(name string) protocol.Key { return protocol.Key{Type: typ, Name: name} })
}

// lossPairs are the cases of TestDeclaredLossPairs. The events are: one replica stops; a minute
// passes, and the other two are declared lost; an hour passes.
var lossPairs = map[string]func(*pair, string){
	"log": func(p *pair, _ string) {
		key := p.lost("card")
		p.write(key, edit{Note: "a"})
		spared := p.wantNotes(key, "a")
		p.next()
		p.write(key, edit{Note: "lost"})
		cursor := p.wantNotes(key, "a", "lost")
		p.next()
		_, err := testenv.First(p.notes.Follow(p.ctx, p, key, cursor))
		p.wantError("a follower beyond the end", err, rpc.ErrCompacted)
		p.write(key, edit{Note: "b"})
		p.write(key, edit{Note: "c"})
		p.wantNotes(key, "a", "b", "c")
		_, err = testenv.First(p.notes.Follow(p.ctx, p, key, cursor))
		p.wantError("a follower of the lost entry", err, rpc.ErrCompacted)
		p.want("the entry after one that was spared", must(testenv.First(p.notes.Follow(p.ctx, p, key, spared))).Value, "b")
	},
	"delete": func(p *pair, _ string) {
		key := p.lost("card")
		p.write(key, edit{Add: 1})
		p.next()
		p.write(key, edit{Deletes: true})
		p.next()
		p.wantSum(key, 1)
	},
	"TTL": func(p *pair, _ string) {
		key := p.lost("card")
		p.write(key, edit{Add: 1, TTL: time.Hour})
		p.next()
		p.write(key, edit{Add: 1, TTL: 9 * time.Hour})
		p.next()
		p.wantSum(key, 1)
		p.next()
		p.wantSum(key, -1)
	},
	"index": func(p *pair, _ string) { // the claim survives the write that it was made for
		key := p.lost("card")
		mail := p.pick(false, func(name string) protocol.Key { return protocol.Key{Type: "card.unique", Name: "mail/" + name} })
		p.write(key, edit{Add: 1})
		p.next()
		p.write(key, edit{Add: 1, Mail: mail})
		p.next()
		p.want("hits for the earlier and the lost sum", []string{p.withSum(1), p.withSum(2)}, []string{key, ""})
		p.write("rival", edit{Mail: mail})
		p.wantDuplicate(key, edit{Mail: mail})
	},
	"idempotency key": func(p *pair, _ string) {
		lost, kept, once := p.lost("card"), p.kept("card"), rpc.WithIdempotencyKey("once")
		for range 2 {
			p.next()
			p.want("a call whose outcome is lost with its effect", p.write(lost, edit{Add: 1}, once), 1)
			p.want("a call that is kept", p.write(kept, edit{Add: 1}, once), 1)
		}
		p.wantSum(lost, 1)
	},
	"message": func(p *pair, _ string) {
		lost, kept := p.lost("card"), p.kept("card")
		p.post(lost, order{To: kept, Edits: []edit{{Add: 1}}, Delay: time.Minute})
		p.next()
		p.post(kept, order{To: lost, Edits: []edit{{Add: 1}}})
		p.next()
		p.post(kept, order{To: lost, Edits: []edit{{Add: 4}}})
		p.wantSum(kept, 2)
		p.wantSum(lost, 4)
	},
	"workflow": func(p *pair, _ string) {
		id, key := p.lost("job"), p.kept("card")
		p.startJob(id, key, edit{Add: 1}, edit{Add: 2})
		for _, want := range []int{3, 5} {
			p.next()
			p.want("output", p.finishJob(id), want)
		}
	},
	"topic": func(p *pair, _ string) {
		key := p.kept("card")
		must(0, p.onLog.Subscribe(p.ctx, p, key))
		p.publish(key, edit{Add: 1})
		p.next()
		p.publish(key, edit{Add: 2}, edit{Add: 4})
		p.next()
		for _, e := range []edit{{Add: 8}, {}, {}, {}} {
			_, err := testenv.First(p.log.Read(p.ctx, p, topic.Offsets{0: 3}))
			p.wantError("a reader after the lost events", err, rpc.ErrCompacted)
			p.publish(key, e)
		}
		p.want("the event after the last that was spared", must(testenv.First(p.log.Read(p.ctx, p, topic.Offsets{0: 1}))).Value.Add, 8)
		p.wantSum(key, 15)
	},
	"schema rollout": func(p *pair, _ string) {
		key := p.lost("legacy")
		p.restore("legacy", key, map[string][]byte{"Sum": must(actor.CBOR.Marshal(1))})
		for range 2 {
			p.next()
			p.want("the converted sum", must(editLegacy.Ask(p.ctx, p, key, edit{Add: 2})), 102)
		}
	},
	"restore": func(p *pair, _ string) {
		key := p.lost("card")
		p.write(key, edit{Add: 1})
		p.next()
		p.write(key, edit{Add: 2})
		saved := p.backup("card", key, 0)
		p.next()
		p.want("a restore without overwrite", must(restoretest.Key(p.ctx, p.Any(), "card", key, saved, false)),
			kinds.Kept)
		p.restore("card", key, saved)
		p.wantSum(key, 3)
	},
	"import": func(p *pair, _ string) {
		key := p.lost("card")
		for range 2 {
			p.next()
			p.want("kept keys", p.importCards(keeping, cardRows(key, 1)).Kept, 0)
		}
		p.wantSum(key, 1)
	},
	"import of a log": func(p *pair, _ string) {
		key := p.lost("card")
		rows := cardRows(key, 1, "a", "b")
		p.importCards(keeping, rows[:2])
		for range 2 {
			p.next()
			p.want("appended entries", p.importCards(keeping, rows).Entries, 1)
		}
		p.wantNotes(key, "a", "b")
	},
	"erase": func(p *pair, _ string) {
		key := p.lost("card")
		p.write(key, edit{Add: 1}, once)
		p.next()
		p.erase(key)
		p.next()
		p.wantSum(key, 1)
		p.want("a repeat after the loss", p.write(key, edit{Add: 1}, once), 1)
		p.write(key, edit{Add: 2})
		p.erase(key)
		_, err := p.edit.Ask(p.ctx, p, key, edit{Add: 1}, once)
		p.wantError("a repeat after the second erasure", err, rpc.ErrKeyReused)
		p.wantSum(key, -1)
		p.want("the highest sum in the feed", slices.Max(p.changes(key)), -1)
	},
	"segment": func(p *pair, _ string) {
		var key string
		for i := 0; key == ""; i++ { // the key goes back, and its segment does not
			k := protocol.Key{Type: "card", Name: fmt.Sprint(p.name, i)}
			if slices.Equal(p.replicas(k), p.lossReplicas()) && !slices.Equal(p.replicas(logs.SegmentKey(k, "Notes", 0)), p.lossReplicas()) {
				key = k.Name
			}
		}
		segments := func() int {
			q := raw.ListQuery{Type: "card" + protocol.SegmentSuffix, Prefix: logs.SegmentPrefix(key), Limit: 9}
			return len(must(member.Of(p.Any()).List(p.ctx, q)).Items)
		}
		p.write(key, edit{Note: "a"})
		p.next()
		p.write(key, edit{Note: strings.Repeat("x", 40_000)})
		p.next()
		p.want("the segments after the loss", segments(), 1)
		p.erase(key)
		p.want("the segments after the erasure", segments(), 0)
	},
}

// The loss sets back the keys of one replica set, and no others. So keys disagree afterwards.
func TestDeclaredLossPairs(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		p := newPair(t, chainmailtest.Options{Members: 5, Durable: true, Types: []actor.Registered{legacyCards}})
		ids := p.lossReplicas()
		index := func(i int) int { return must(strconv.Atoi(ids[i][1:])) }
		p.acrossEvents(lossPairs, func() { p.Skip(0); p.Stop(index(2)); p.Settle() }, func() {
			p.Skip(time.Minute)
			p.Kill(index(0), index(1))
			p.Restart(index(2))
			n := p.Node(index(2))
			until(t, "only the lost members are down", func() bool {
				isDown := func(id string) bool { m, _ := coordinator.Of(n).Placement().Member(id); return m.Down }
				return isDown(ids[0]) && isDown(ids[1]) && !isDown(ids[2])
			})
			must(n.Admin().DeclareLost(p.ctx, admin.LossRequest{Members: ids[:2], Why: "fire"}))
			p.Remove(index(0), index(1))
		}, func() { p.Skip(time.Hour) })
	})
}

package membership_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// TestRandomCommands applies random logs. After every entry, the checks of step must hold. At the
// end, the running change must be able to finish, and every way to the same entries must produce
// the same placement.
func TestRandomCommands(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := &log{t: t}
		l.add(membership.Command{Init: &membership.Init{ClusterID: "c1",
			Ring: ring.Params{Hash: ring.HashV1, VNodes: 2}, Replicas: rapid.IntRange(1, 4).Draw(t, "replicas"),
			ClusterVersion: rapid.SampledFrom([]int{0, upgrade.InheritedTokens}).Draw(t, "version"),
			Founders:       rapid.SampledFrom([][]string{nil, {"a"}, {"a", "b", "c"}, {"b", "e"}}).Draw(t, "founders")}})
		for range rapid.IntRange(1, 60).Draw(t, "entries") {
			l.add(l.draw())
		}
		l.finish()
		l.replay()
	})
}

// TestRandomOutagesKeepZones replaces members while others fail and return. The leader may empty a
// zone only to reach the ring that the operator has asked for.
func TestRandomOutagesKeepZones(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var p membership.Placement
		apply := func(c membership.Command) (r membership.Result) {
			p, r = membership.Apply(p, c)
			return r
		}
		apply(membership.Command{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: ring.HashV1, VNodes: 2}, Replicas: 3,
			ClusterVersion: rapid.SampledFrom([]int{0, upgrade.InheritedTokens}).Draw(t, "version")}})
		ids := []string{"a", "b", "c", "d", "e", "f", "g"}
		for _, id := range ids {
			zone := rapid.SampledFrom([]string{"w", "x", "y", "z"}).Draw(t, "zone of "+id)
			apply(membership.Command{Register: &membership.Register{
				Member: membership.Member{ID: id, Incarnation: 1, Address: id + ":1", Weight: 1, Zone: zone}}})
		}
		apply(membership.Command{Change: &membership.ChangeCommand{Add: ids[:5]}})
		apply(membership.Command{Change: &membership.ChangeCommand{Add: ids[5:], Remove: ids[3:5], Accept: membership.WarningsExcept()}})
		toggled := rapid.SliceOfN(rapid.SampledFrom(ids), 0, 6).Draw(t, "fail or return")
		for _, id := range slices.Concat(ids[5:], toggled) {
			m, _ := p.Member(id)
			apply(membership.Command{Mark: &membership.Mark{Member: id, Incarnation: 1, Down: !m.Down}})
			for range rapid.IntRange(0, 3).Draw(t, "changes of the leader") {
				before := p
				isDead := func(membership.Member) bool { return true }
				changes := membership.Repairs(&p, isDead)
				if c, ok := membership.Rollback(&p, isDead); ok {
					changes = slices.Insert(changes, 0, c)
				}
				for _, c := range changes {
					if apply(membership.Command{Change: &c}).Code == membership.CodeOK {
						break
					}
				}
				checkZonesKept(t, &before, &p)
				p = driven(p)
			}
		}
	})
}

// TestRandomReplacements replaces and reweighs members, while they fail and return, and operators and the leader
// retarget and abort. Few of the logs of TestRandomCommands have enough members for a swap.
func TestRandomReplacements(t *testing.T) {
	ids := []string{"a", "b", "c", "d", "e", "f", "g", "a#2"} // the last is also a seed of a
	rapid.Check(t, func(t *rapid.T) {
		l := &log{t: t, isLight: true}
		l.add(membership.Command{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: ring.HashV1, VNodes: 2},
			Replicas: rapid.IntRange(1, 3).Draw(t, "replicas"), ClusterVersion: upgrade.InheritedTokens}})
		for _, id := range ids {
			l.add(membership.Command{Register: &membership.Register{Member: membership.Member{ID: id, Incarnation: 1,
				Address: id + ":1", Weight: 1, Zone: rapid.SampledFrom([]string{"x", "x", "y"}).Draw(t, "zone")}}})
		}
		l.add(membership.Command{Change: &membership.ChangeCommand{Add: ids[:5]}})
		l.add(membership.Command{Report: []membership.Report{{Member: "a", Incarnation: 1, What: membership.Single}}})
		for range rapid.IntRange(10, 40).Draw(t, "entries") {
			l.disturbReplacements(ids)
			if ch := l.p.Running; ch != nil && ch.StepDone >= ch.Steps {
				t.Fatalf("got step %d of %d: %s", ch.StepDone+1, ch.Steps, &l.p)
			}
		}
		l.finish()
		l.replay()
	})
}

// disturbReplacements adds the entries of one random event.
func (l *log) disturbReplacements(ids []string) {
	switch rapid.IntRange(0, 11).Draw(l.t, "event") {
	case 10:
		w := membership.Weight{Member: rapid.SampledFrom(ids).Draw(l.t, "reweighed"), Weight: rapid.IntRange(1, 3).Draw(l.t, "weight")}
		l.add(membership.Command{Change: &membership.ChangeCommand{Weights: []membership.Weight{w}, Retarget: l.p.Running != nil,
			Accept: membership.WarningsExcept()}})
	case 11:
		l.add(membership.Command{Steer: &membership.Steer{Cordon: rapid.SampledFrom(ids).Draw(l.t, "cordoned")}})
	case 0, 1:
		members := rapid.SliceOfNDistinct(rapid.SampledFrom(ids), 4, 6, rapid.ID).Draw(l.t, "target")
		l.add(membership.Command{Change: &membership.ChangeCommand{Members: members, Retarget: true, Accept: membership.WarningsExcept()}})
	case 2, 3:
		m, _ := l.p.Member(rapid.SampledFrom(ids).Draw(l.t, "fails or returns"))
		l.add(membership.Command{Mark: &membership.Mark{Member: m.ID, Incarnation: 1, Down: !m.Down}})
	case 4:
		l.add(membership.Command{Abort: &membership.ChangeRef{}})
	case 5:
		isDead := func(membership.Member) bool { return true }
		if c, ok := membership.Rollback(&l.p, isDead); ok {
			l.add(membership.Command{Change: &c})
		} else if repairs := membership.Repairs(&l.p, isDead); len(repairs) > 0 {
			l.add(membership.Command{Change: &repairs[0]})
		}
	default: // the stage ends, if it can
		for _, w := range membership.Waiting(&l.p) {
			if !w.Down && w.What != 0 {
				l.add(membership.Command{Report: []membership.Report{{Member: w.Member, Incarnation: 1, StageBegan: l.p.StageBegan, What: w.What}}})
			}
		}
		l.add(membership.Command{Advance: &membership.Advance{Version: l.p.Version, Stage: l.p.Stage}})
	}
}

// checkZonesKept fails if an automatic change has emptied a zone, unless its target is the wanted ring.
func checkZonesKept(t *rapid.T, before, after *membership.Placement) {
	var ids, zones []string
	for _, m := range after.Target {
		ids = append(ids, m.ID)
		zones = append(zones, m.Zone)
	}
	for _, m := range before.Base {
		if membership.In(before.Target, m.ID) && !slices.Contains(zones, m.Zone) && !slices.Equal(ids, after.Wanted()) {
			t.Fatalf("got %s without zone %s, but the operator wants %v", after, m.Zone, after.Wanted())
		}
	}
}

// driven returns p after all steps that the members that are up can finish.
func driven(p membership.Placement) membership.Placement {
	for {
		for _, w := range membership.Waiting(&p) {
			if !w.Down {
				report := membership.Report{Member: w.Member, Incarnation: 1, StageBegan: p.StageBegan, What: w.What}
				p, _ = membership.Apply(p, membership.Command{Report: []membership.Report{report}})
			}
		}
		if !membership.Ready(&p) {
			return p
		}
		p, _ = membership.Apply(p, membership.Command{Advance: &membership.Advance{Version: p.Version, Stage: p.Stage}})
	}
}

// log has the entries so far and the resulting placement.
type log struct {
	t       *rapid.T
	p       membership.Placement
	entries [][]byte
	ids     []string // changes that have been started
	// isLight leaves out the checks of step that copy each placement. They take most of the time.
	isLight bool
}

func (l *log) add(c membership.Command) membership.Result {
	c.At = int64(len(l.entries))
	b, err := command.Encode(c)
	if err != nil {
		l.t.Fatalf("encode: %v", err)
	}
	l.entries = append(l.entries, b)
	if c, err = command.Decode(b); err != nil {
		l.t.Fatalf("decode: %v", err)
	}
	if l.isLight {
		next, r := membership.Apply(l.p, c)
		consistent(l.t, next)
		l.p = next
		return r
	}
	running := l.p.Running
	next, r := step(l.t, l.p, c)
	if c.Change != nil && r.Code == membership.CodeOK {
		if running != nil && !c.Change.Retarget {
			l.t.Fatalf("change %s took the place of %s unasked", r.ID, running.ID)
		}
		l.ids = append(l.ids, r.ID)
	}
	l.p = next
	return r
}

func (l *log) member() string {
	return rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}).Draw(l.t, "member")
}

func (l *log) members(label string) []string {
	return rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}), 0, 3, rapid.ID).Draw(l.t, label)
}

func (l *log) incarnation(id string) uint64 {
	m, _ := l.p.Member(id)
	if rapid.IntRange(0, 9).Draw(l.t, "other incarnation") == 0 {
		return rapid.Uint64Range(1, 4).Draw(l.t, "incarnation")
	}
	return m.Incarnation
}

func (l *log) ref() *membership.ChangeRef {
	return &membership.ChangeRef{ID: rapid.SampledFrom(append([]string{"", "c-0"}, l.ids...)).Draw(l.t, "change")}
}

// draw returns a random command. Commands that advance a change are more frequent.
func (l *log) draw() membership.Command {
	switch k := rapid.IntRange(0, 20).Draw(l.t, "kind"); k {
	case 0, 1, 2:
		return l.register()
	case 3, 4, 5:
		return membership.Command{Change: l.change()}
	case 6, 7, 8, 9:
		return membership.Command{Report: l.reports()}
	case 10, 11, 12:
		return membership.Command{Advance: l.advance()}
	case 13:
		return membership.Command{Abort: l.ref()}
	case 14:
		return membership.Command{Pause: l.ref()}
	case 15:
		return membership.Command{Resume: l.ref()}
	case 16:
		id := l.member()
		return membership.Command{Mark: &membership.Mark{Member: id, Incarnation: l.incarnation(id), Down: rapid.Bool().Draw(l.t, "down")}}
	case 17:
		id := l.member()
		bans := []membership.Ban{{Member: id, Incarnation: l.incarnation(id)}}
		return membership.Command{DeclareLost: &membership.DeclareLost{Bans: bans}}
	case 18:
		id := l.member()
		if m, _ := l.p.Member(id); m.State != membership.Left {
			event := rapid.SampledFrom([]membership.Event{membership.EventDrained, membership.EventExpire}).Draw(l.t, "event")
			return membership.Command{Depart: &membership.Depart{Member: id, Incarnation: l.incarnation(id),
				Version: l.p.Version, Event: event}}
		}
		return membership.Command{Unregister: &membership.Unregister{Member: id, Incarnation: l.incarnation(id)}}
	case 19:
		id := l.member()
		m, _ := l.p.Member(id)
		return membership.Command{Phase: &membership.PhaseCommand{Member: id, Incarnation: l.incarnation(id),
			Start: m.Start, Phase: rapid.SampledFrom([]membership.Phase{0, 1, 2, 3}).Draw(l.t, "phase")}}
	default:
		return l.setting()
	}
}

func (l *log) setting() membership.Command {
	switch rapid.IntRange(0, 2).Draw(l.t, "setting") {
	case 0:
		limits := membership.Limits{Rate: rapid.Int64Range(-1, 2).Draw(l.t, "rate"), CPUPercent: 20}
		return membership.Command{Limits: &membership.LimitsCommand{Limits: limits}}
	case 1:
		return membership.Command{Pins: []membership.Pin{{Member: l.member(), Type: "t", Keys: rapid.IntRange(0, 2).Draw(l.t, "keys")}}}
	}
	return membership.Command{Init: &membership.Init{ClusterID: "c2", Replicas: 1}}
}

func (l *log) register() membership.Command {
	id := l.member()
	m := membership.Member{ID: id, Incarnation: rapid.Uint64Range(1, 4).Draw(l.t, "incarnation"),
		Start: rapid.Uint64Range(0, 3).Draw(l.t, "start"), Address: id + ":1",
		Weight: rapid.SampledFrom([]int{1, 1, 1, 2}).Draw(l.t, "weight"),
		Zone:   rapid.SampledFrom([]string{"", "", "z"}).Draw(l.t, "zone")}
	old, ok := l.p.Member(id)
	if ok && rapid.Bool().Draw(l.t, "same place") {
		m.Zone, m.Weight = old.Zone, old.Weight
	}
	seen := old.Incarnation
	if rapid.IntRange(0, 7).Draw(l.t, "late") == 0 {
		seen = rapid.Uint64Range(0, 4).Draw(l.t, "seen")
	}
	return membership.Command{Register: &membership.Register{Member: m, Seen: seen,
		Starts: rapid.SliceOfN(rapid.Uint64Range(0, 3), 0, 3).Draw(l.t, "starts"), Types: l.types()}}
}

func (l *log) counts() (out []membership.Count) {
	for _, name := range []string{"", "t", "u"} {
		if rapid.IntRange(0, 9).Draw(l.t, "count "+name) == 0 {
			out = append(out, membership.Count{Type: name, Replicas: rapid.IntRange(1, 4).Draw(l.t, "replicas")})
		}
	}
	return out
}

func (l *log) types() (out []membership.Type) {
	for _, name := range []string{"t", "u"} {
		if rapid.IntRange(0, 3).Draw(l.t, "has "+name) == 0 {
			n := rapid.SampledFrom([]int{0, 0, 1, 3, membership.Pinned, 8}).Draw(l.t, "replicas of "+name)
			out = append(out, membership.Type{Name: name, Replicas: n, Methods: []string{"m"}})
		}
	}
	return out
}

func (l *log) change() *membership.ChangeCommand {
	c := &membership.ChangeCommand{Retarget: l.p.Running != nil && rapid.Bool().Draw(l.t, "retarget"),
		Key: rapid.SampledFrom([]string{"", "", "k1", "k2"}).Draw(l.t, "key")}
	for _, id := range l.members("touched") { // mostly what can be done
		_, known := l.p.Member(id)
		switch {
		case membership.In(l.p.Target, id):
			c.Remove = append(c.Remove, id)
		case known || rapid.IntRange(0, 9).Draw(l.t, "unknown") == 0:
			c.Add = append(c.Add, id)
		}
	}
	c.Release = rapid.Bool().Draw(l.t, "release")
	if rapid.IntRange(0, 4).Draw(l.t, "accepts warnings") > 0 {
		c.Accept = membership.WarningsExcept()
	}
	if len(c.Add)+len(c.Remove) == 0 || rapid.IntRange(0, 9).Draw(l.t, "both") == 0 {
		c.Replicas = l.counts()
	}
	switch rapid.IntRange(0, 9).Draw(l.t, "form") {
	case 7:
		c.Automatic = true
	case 8:
		c.UntilRestart = true
	case 9:
		c.Add, c.Remove = nil, nil
		c.Members = l.members("target")
	}
	return c
}

func (l *log) reports() []membership.Report {
	var out []membership.Report
	for _, m := range l.p.Members {
		if rapid.IntRange(0, 3).Draw(l.t, "silent") > 0 {
			what := membership.Copied
			if l.p.Stage == membership.StageSwitch {
				what = membership.Filled
			}
			if m.Refilling && rapid.Bool().Draw(l.t, "refilled") {
				what = membership.Refilled
			}
			out = append(out, membership.Report{Member: m.ID, Incarnation: l.incarnation(m.ID), StageBegan: l.p.StageBegan, What: what})
		}
	}
	return out
}

func (l *log) advance() *membership.Advance {
	a := &membership.Advance{Version: l.p.Version, Stage: l.p.Stage}
	if rapid.IntRange(0, 9).Draw(l.t, "late") == 0 {
		a.Version -= min(a.Version, 1)
	}
	return a
}

// finish brings all members back, lets them report, and continues the change until it ends. This
// shows that no random log leads to a dead end.
func (l *log) finish() {
	l.add(membership.Command{Resume: &membership.ChangeRef{}})
	for _, m := range l.p.Members {
		seen, starts := m.Incarnation, []uint64{m.Start}
		m.Incarnation, m.Start = cmp.Or(m.Incarnation, 1<<8), m.Start+1<<8
		if m.State == membership.Left {
			m.Incarnation = 1 << 8
		}
		again := &membership.Register{Member: m, Seen: seen, Starts: starts}
		if r := l.add(membership.Command{Register: again}); r.Code != membership.CodeOK {
			l.t.Fatalf("%s cannot come back: %s", m.ID, r.Text)
		}
	}
	var all []membership.Report
	for _, m := range l.p.Members {
		all = append(all, membership.Report{Member: m.ID, Incarnation: m.Incarnation, What: membership.Refilled})
	}
	if len(all) > 0 {
		l.add(membership.Command{Report: all})
	}
	for n := 0; l.p.Stage != membership.StageStable; n++ {
		what := membership.Copied
		if l.p.Stage == membership.StageSwitch {
			what = membership.Filled
		}
		for i := range all {
			all[i].StageBegan, all[i].What = l.p.StageBegan, what
		}
		l.add(membership.Command{Report: all})
		if w := membership.Waiting(&l.p); len(w) > 0 || n > 60 {
			l.t.Fatalf("stage %d of %s does not end: %v", n, &l.p, w)
		}
		advance := &membership.Advance{Version: l.p.Version, Stage: l.p.Stage}
		if r := l.add(membership.Command{Advance: advance}); r.Code != membership.CodeOK {
			l.t.Fatalf("advance: %s %s", r.Code, r.Text)
		}
	}
	for _, id := range l.ids[max(0, len(l.ids)-membership.MaxHistory):] {
		if !slices.ContainsFunc(l.p.History, func(h membership.Change) bool {
			return h.ID == id &&
				slices.Contains([]membership.Outcome{membership.Done, membership.Aborted, membership.Retargeted}, h.Outcome)
		}) {
			l.t.Fatalf("change %s has no outcome in %+v", id, l.p.History)
		}
	}
}

// replay compares the placement with those of members that reached it in other ways.
func (l *log) replay() {
	cut := rapid.IntRange(0, len(l.entries)).Draw(l.t, "snapshot after")
	apply := func(p membership.Placement, entries [][]byte) membership.Placement {
		for _, b := range entries {
			c, err := command.Decode(b)
			if err != nil {
				l.t.Fatalf("decode: %v", err)
			}
			p, _ = membership.Apply(p, c)
		}
		return p
	}
	early := apply(membership.Placement{}, l.entries[:cut])
	b, err := membership.Snapshot(&early)
	if err != nil {
		l.t.Fatalf("snapshot: %v", err)
	}
	restored, err := membership.Restore(b)
	if err != nil {
		l.t.Fatalf("restore: %v", err)
	}
	for name, p := range map[string]membership.Placement{
		"from the start":           apply(membership.Placement{}, l.entries),
		"over a snapshot":          apply(*restored, l.entries[cut:]),
		"from what it was made of": apply(early, l.entries[cut:]),
	} {
		if membership.Digest(&p) != membership.Digest(&l.p) {
			l.t.Fatalf("replayed %s, cut after %d of %d entries:\n%s\n%s", name, cut, len(l.entries), text(p), text(l.p))
		}
	}
}

func text(p membership.Placement) string { return fmt.Sprintf("%+v", p) }

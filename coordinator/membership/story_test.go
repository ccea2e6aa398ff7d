package membership_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"chainmail/admin"
	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// TestStories replays the transcripts. Each line of input is one log entry, or a query of the
// placement after it.
func TestStories(t *testing.T) {
	datadriven.Walk(t, "testdata/stories", func(t *testing.T, path string) {
		s := &story{t: t}
		datadriven.RunTest(t, path, s.tell)
	})
}

// story is a log that grows during a transcript.
type story struct {
	t *testing.T
	p membership.Placement
	d *datadriven.TestData
}

func (s *story) tell(t *testing.T, d *datadriven.TestData) string {
	s.t, s.d = t, d
	switch d.Cmd {
	case "found":
		return s.found()
	case "show":
		return s.show()
	case "waiting":
		return s.waiting()
	case "steps":
		return s.steps()
	case "history":
		return s.history()
	case "upgrade-status":
		return fmt.Sprintf("%+v\n", s.p.Upgrade())
	case "goal":
		goal, _ := s.p.Goal(s.text("id"))
		return fmt.Sprintf("%s, by %s: %s\n", goal.Outcome, goal.Change, cmp.Or(goal.Why, "-"))
	case "drive":
		return s.drive()
	case "heal":
		return s.heal()
	case "fill-history":
		return s.fillHistory()
	}
	c, ok := s.command()
	if !ok {
		d.Fatalf(t, "unknown command %s", d.Cmd)
	}
	return s.apply(c)
}

// apply treats a command in the same way as the log does: it is encoded, decoded, applied, and
// checked.
func (s *story) apply(c membership.Command) string {
	c.At = 1700000000000
	b, err := command.Encode(c)
	if err != nil {
		return err.Error()
	}
	if c, err = command.Decode(b); err != nil {
		return err.Error()
	}
	next, r := step(s.t, s.p, c)
	s.p = next
	out := r.Code.String()
	if r.ID != "" {
		out += " " + r.ID
	}
	if r.Check != "" {
		out += " " + r.Check
	}
	if r.Text != "" {
		out += ": " + r.Text
	}
	return out + "\n" + s.p.String() + "\n"
}

func (s *story) text(key string) string {
	var v string
	s.d.MaybeScanArgs(s.t, key, &v)
	return v
}

func (s *story) number(key string, otherwise uint64) uint64 {
	v := otherwise
	s.d.MaybeScanArgs(s.t, key, &v)
	return v
}

func (s *story) list(key string) []string {
	for _, a := range s.d.CmdArgs {
		if a.Key == key {
			return append([]string{}, a.Vals...)
		}
	}
	return nil
}

func (s *story) bans() []membership.Ban {
	var out []membership.Ban
	for _, v := range s.list("bans") {
		id, inc, _ := strings.Cut(v, ":")
		b := membership.Ban{Member: id}
		if _, err := fmt.Sscan(inc, &b.Incarnation); err != nil {
			s.d.Fatalf(s.t, "ban %q: %v", v, err)
		}
		out = append(out, b)
	}
	return out
}

func (s *story) incarnation() uint64 {
	m, _ := s.p.Member(s.text("m"))
	return s.number("inc", m.Incarnation)
}

func (s *story) command() (c membership.Command, known bool) {
	ref := &membership.ChangeRef{ID: s.text("id")}
	switch s.d.Cmd {
	case "init":
		c.Init = &membership.Init{ClusterID: s.text("id"),
			Ring:     ring.Params{Hash: uint8(s.number("hash", 1)), VNodes: int(s.number("vnodes", 8))},
			Replicas: int(s.number("replicas", 3)), Founders: s.list("founders")}
	case "register":
		id := s.text("m")
		m := membership.Member{ID: id, Incarnation: s.number("inc", 1),
			Address: id + ":8621", Zone: s.text("zone"), Weight: int(s.number("weight", 1))}
		s.d.MaybeScanArgs(s.t, "addr", &m.Address)
		m.Start, m.Program = s.number("start", 0), s.text("program")
		if s.d.HasArg("newest") {
			m.Supports.Oldest = int(s.number("oldest", 1))
			m.Supports.Newest = int(s.number("newest", 1))
		}
		m.Nonce = s.number("nonce", 0)
		m.Durable = s.d.HasArg("durable")
		m.NonVoter = s.d.HasArg("non-voter")
		listed, _ := s.p.Member(id)
		c.Register = &membership.Register{Member: m, Seen: s.number("seen", listed.Incarnation),
			ListedAt: s.number("listed-at", 0), Sources: s.list("sources"), Starts: s.numbers("starts"), Types: s.types()}
	case "change", "submit":
		c.Change = &membership.ChangeCommand{Add: s.list("add"), Remove: s.list("remove"), Members: s.list("members"),
			ExpectVersion: s.number("expect", 0), Key: s.text("key"),
			Retarget: s.d.HasArg("retarget"), Accept: s.list("accept"),
			Release: s.d.HasArg("release"), Replicas: s.counts(), By: s.text("by")}
		if s.d.Cmd == "change" { // for stories that are not about the checks
			c.Change.Accept = append(c.Change.Accept, membership.WarningsExcept(admin.WarnPinned, admin.WarnTypes)...)
		}
		for _, check := range s.list("observed") {
			c.Change.Observed = append(c.Change.Observed, membership.Warning{Check: check, Why: "the members say so"})
		}
	case "report":
		what := map[string]membership.What{"copied": membership.Copied, "filled": membership.Filled,
			"refilled": membership.Refilled, "single": membership.Single}[s.text("what")]
		c.Report = []membership.Report{{Member: s.text("m"), Incarnation: s.incarnation(),
			StageBegan: s.number("step", s.p.StageBegan), What: what}}
	case "advance":
		stage := s.p.Stage
		if v := s.text("stage"); v != "" {
			if err := stage.UnmarshalText([]byte(v)); err != nil {
				s.d.Fatalf(s.t, "%v", err)
			}
		}
		c.Advance = &membership.Advance{Version: s.number("version", s.p.Version), Stage: stage}
	case "abort":
		c.Abort = ref
	case "pause":
		c.Pause = ref
	case "resume":
		c.Resume = ref
	case "mark":
		c.Mark = &membership.Mark{Member: s.text("m"), Incarnation: s.incarnation(), Down: s.text("down") == "true"}
	case "phase":
		m, _ := s.p.Member(s.text("m"))
		c.Phase = &membership.PhaseCommand{Member: s.text("m"), Incarnation: s.incarnation(), Start: s.number("start", m.Start)}
		if err := c.Phase.Phase.UnmarshalText([]byte(s.text("to"))); err != nil {
			s.d.Fatalf(s.t, "%v", err)
		}
	case "limits":
		c.Limits = &membership.LimitsCommand{Limits: membership.Limits{Rate: s.signed("rate"), CPUPercent: int(s.signed("cpu"))}}
	case "declare-lost":
		c.DeclareLost = &membership.DeclareLost{Bans: s.bans(), ExpectVersion: s.number("expect", 0), By: s.text("by"), Why: s.text("why")}
	case "forget":
		c.Unregister = &membership.Unregister{Member: s.text("m"), Incarnation: s.incarnation()}
	case "drained", "expire":
		event := map[string]membership.Event{"drained": membership.EventDrained, "expire": membership.EventExpire}[s.d.Cmd]
		c.Depart = &membership.Depart{Member: s.text("m"), Incarnation: s.incarnation(),
			Version: s.number("version", s.p.Version), Event: event}
	case "pins":
		c.Pins = []membership.Pin{{Member: s.text("m"), Type: s.text("type"), Keys: int(s.number("keys", 0))}}
		c.Seen = s.number("seen", 0)
	case "upgrade":
		c.Upgrade = &membership.Upgrade{To: int(s.number("to", 0))}
	case "nothing":
	default:
		return c, false
	}
	return c, true
}

// types parses types=(name:replicas:method:method,...).
func (s *story) types() (out []membership.Type) {
	for _, v := range s.list("types") {
		parts := strings.Split(v, ":")
		t := membership.Type{Name: parts[0]}
		if len(parts) > 1 {
			n, err := strconv.Atoi(parts[1])
			if err != nil {
				s.t.Fatal(err)
			}
			t.Replicas, t.Methods = n, parts[2:]
		}
		out = append(out, t)
	}
	return out
}

// counts parses replicas=(type:n,...), with "default" for the default.
func (s *story) counts() (out []membership.Count) {
	for _, v := range s.list("replicas") {
		typ, n, _ := strings.Cut(v, ":")
		x, err := strconv.Atoi(n)
		if err != nil {
			s.t.Fatal(err)
		}
		if typ == "default" {
			typ = ""
		}
		out = append(out, membership.Count{Type: typ, Replicas: x})
	}
	return out
}

func (s *story) signed(key string) (v int64) {
	s.d.MaybeScanArgs(s.t, key, &v)
	return v
}

func (s *story) numbers(arg string) (out []uint64) {
	for _, x := range s.list(arg) {
		n, err := strconv.ParseUint(x, 10, 64)
		if err != nil {
			s.t.Fatal(err)
		}
		out = append(out, n)
	}
	return out
}

func (s *story) show() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s, revision %d\n", &s.p, s.p.Revision)
	for _, m := range s.p.Members {
		fmt.Fprintf(&b, "%s incarnation %x at %s is %s", m.ID, m.Incarnation, m.Address, m.StateText())
		if i := slices.IndexFunc(s.p.Target, func(x ring.Member) bool { return x.ID == m.ID && x.TokenSeed != "" }); i >= 0 {
			fmt.Fprintf(&b, ", tokens %s", s.p.Target[i].TokenSeed)
		}
		if m.Start > 0 {
			fmt.Fprintf(&b, ", start %x, marked at revision %d", m.Start, m.Marked)
		}
		for _, x := range []struct {
			on   bool
			name string
		}{{m.Phase != membership.Serving, m.Phase.String()}, {m.Down, "down"}, {m.Refilling, "refilling"},
			{m.StoreMissing, "store missing"}} {
			if x.on {
				b.WriteString(", " + x.name)
			}
		}
		b.WriteString("\n")
	}
	for _, x := range s.p.Banned {
		fmt.Fprintf(&b, "banned: incarnation %x of %s\n", x.Incarnation, x.Member)
	}
	for _, l := range s.p.Lost {
		fmt.Fprintf(&b, "lost at version %d: %v, by %s: %s\n", l.Version, l.Bans, l.By, l.Why)
	}
	for _, x := range s.p.Pins {
		fmt.Fprintf(&b, "pinned on %s: %d keys of type %s\n", x.Member, x.Keys, x.Type)
	}
	for _, typ := range slices.Sorted(maps.Keys(s.p.Replicas)) {
		if typ != "" {
			fmt.Fprintf(&b, "type %s, replicas %d, known to %v\n", typ, s.p.Count(typ), s.p.Knowing(typ, ""))
		}
	}
	if l := s.p.Limits; l != (membership.Limits{}) {
		fmt.Fprintf(&b, "limits: %d bytes per second, %d percent\n", l.Rate, l.CPUPercent)
	}
	return b.String()
}

func (s *story) waiting() string {
	w := membership.Waiting(&s.p)
	if len(w) == 0 {
		return fmt.Sprintf("nobody; ready: %v\n", membership.Ready(&s.p))
	}
	var b strings.Builder
	for _, x := range w {
		fmt.Fprintln(&b, x)
	}
	return b.String()
}

func (s *story) steps() string {
	var out []string
	for _, x := range membership.Steps(&s.p) {
		out = append(out, fmt.Sprintf("%s %s->%s", x, membership.SetString(x.Base), membership.SetString(x.Next)))
	}
	return strings.Join(append(out, ""), "\n")
}

func (s *story) history() string {
	var b strings.Builder
	for _, h := range slices.Backward(s.p.Changes()) {
		fmt.Fprintf(&b, "%s add %v remove %v: %s, %d of %d steps, versions %d to %d",
			h.ID, h.Add, h.Remove, h.Outcome, h.StepDone, h.Steps, h.Started, h.Ended)
		if h.Paused {
			b.WriteString(", paused")
		}
		if h.Because != "" {
			b.WriteString(", because " + h.Because)
		}
		b.WriteString("\n")
	}
	return b.String()
}

// heal makes the leader's next change, as if all members that are down had been so for long.
func (s *story) heal() string {
	isDead := func(membership.Member) bool { return true }
	c, ok := membership.Rollback(&s.p, isDead)
	if repairs := membership.Repairs(&s.p, isDead); !ok && len(repairs) > 0 {
		c, ok = repairs[0], true
	}
	if !ok {
		return "nothing to do\n"
	}
	return fmt.Sprintf("add %v remove %v: %s\n", c.Add, c.Remove, c.Why) + s.apply(membership.Command{Change: &c})
}

// found forms a cluster with its first members on the ring.
func (s *story) found() string {
	s.apply(membership.Command{Init: &membership.Init{ClusterID: "c1",
		Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: int(s.number("replicas", 3)),
		ClusterVersion: int(s.number("version", 0))}})
	zones := append(s.list("zones"), make([]string, len(s.list("members")))...)
	for i, id := range s.list("members") {
		s.apply(membership.Command{Register: &membership.Register{Member: membership.Member{ID: id, Zone: zones[i],
			Incarnation: 1, Address: id + ":8621", Weight: 1, Durable: s.d.HasArg("durable")}}})
	}
	return s.apply(membership.Command{Change: &membership.ChangeCommand{Add: s.list("members"), Key: "bootstrap"}})
}

// drive sends the reports that the step waits for and advances it, until the placement is stable or
// nothing more can happen.
func (s *story) drive() string {
	var b strings.Builder
	for s.p.Stage != membership.StageStable {
		from := s.p.Version
		s.reportAll()
		b.WriteString(s.apply(membership.Command{Advance: &membership.Advance{Version: s.p.Version, Stage: s.p.Stage}}))
		if s.p.Version == from {
			break
		}
	}
	return b.String()
}

func (s *story) reportAll() {
	for _, w := range membership.Waiting(&s.p) {
		if m, _ := s.p.Member(w.Member); !m.Down {
			s.apply(membership.Command{Report: []membership.Report{{Member: m.ID,
				Incarnation: m.Incarnation, StageBegan: s.p.StageBegan, What: w.What}}})
		}
	}
}

// fillHistory ends n changes.
func (s *story) fillHistory() string {
	for range s.number("n", 0) {
		s.apply(membership.Command{Change: &membership.ChangeCommand{Add: s.list("add")}})
		s.apply(membership.Command{Abort: &membership.ChangeRef{}})
	}
	return fmt.Sprintf("%d changes are kept\n", len(s.p.History))
}

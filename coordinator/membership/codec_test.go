package membership_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

var update = flag.Bool("update", false, "write golden files that are missing")

// samples has one command of each kind, with every field set.
func samples() map[string]membership.Command {
	ref := &membership.ChangeRef{ID: "c-7"}
	m := membership.Member{ID: "a", Incarnation: 1<<63 + 5, Address: "a:8621", HTTP: "a:8620", Zone: "z", Weight: 2, NonVoter: true}
	started := m
	versioned := started
	versioned.Program, versioned.Supports = "1.4", admin.Versions{Oldest: 1, Newest: 2}
	started.Start = 1<<63 + 9
	return map[string]membership.Command{
		"init": {At: 1, Init: &membership.Init{ClusterID: "c1", SumKey: [16]byte{1, 15: 0xff}, Ring: ring.Params{Hash: 1, VNodes: 8},
			Replicas: 3, Limits: membership.Limits{Rate: 9, CPUPercent: 40}, Founders: []string{"a", "b"}}},
		"register": {At: 2, Register: &membership.Register{Member: m}},
		"start":    {At: 2, Register: &membership.Register{Member: started, Starts: []uint64{1 << 62, 8}}},
		"change": {At: 3, Change: &membership.ChangeCommand{Add: []string{"d"}, Remove: []string{"a"},
			ExpectVersion: 4, Key: "k", Retarget: true, By: "ops", Why: "ünïcode \" and \\"}},
		"report": {At: 4, Report: []membership.Report{{Member: "a", Incarnation: 5, StageBegan: 6, What: membership.Copied},
			{Member: "b", Incarnation: 7, StageBegan: 6, What: membership.Refilled}}},
		"advance": {At: 5, Advance: &membership.Advance{Version: 9, Stage: membership.StageSwitch}},
		"abort":   {At: 6, Abort: ref},
		"pause":   {At: 7, Pause: ref},
		"resume":  {At: 8, Resume: ref},
		"mark":    {At: 9, Mark: &membership.Mark{Member: "a", Incarnation: 5, Down: true}},
		"phase":   {At: 9, Phase: &membership.PhaseCommand{Member: "a", Incarnation: 5, Start: 6, Phase: membership.Stopping}},
		"limits":  {At: 10, Limits: &membership.LimitsCommand{Limits: membership.Limits{Rate: 1, CPUPercent: 20}}},
		"seen":    {At: 10, Seen: 7, Pause: ref},
		"declare-lost": {At: 11, DeclareLost: &membership.DeclareLost{Bans: []membership.Ban{{Member: "a", Incarnation: 5}},
			ExpectVersion: 3, By: "ops", Why: "fire"}},
		"types": {At: 12, Register: &membership.Register{Member: m, Types: []membership.Type{
			{Name: "cart", Replicas: 5, Methods: []string{"add", "get"}}, {Name: "tally", Replicas: membership.Pinned}}}},
		"forget-named": {At: 13, Unregister: &membership.Unregister{Member: "a", Incarnation: 1<<63 + 5}},
		"depart":       {At: 13, Depart: &membership.Depart{Member: "a", Incarnation: 5, Version: 6, Event: membership.EventExpire}},
		"removals":     {At: 13, Removals: &membership.Removals{Suspend: true}},
		"hold-back":    {At: 13, HoldBack: &membership.HeldBack{Remove: []string{"a"}, Check: "replicas", Why: "too few"}},
		"pins":         {At: 14, Pins: []membership.Pin{{Member: "a", Type: "kv", Keys: 3}}},
		"init-version": {At: 1, Init: &membership.Init{ClusterID: "c1",
			Ring: ring.Params{Hash: 1, VNodes: 8}, Replicas: 3, ClusterVersion: 1}},
		"program": {At: 2, Register: &membership.Register{Member: versioned}},
		"trial": {At: 16, Trial: &membership.Trial{Member: "a", Start: 6,
			Disputes:    []membership.Build{{Type: "account", Index: "mail", Number: 2}},
			Samples:     []membership.Sample{{Type: "account", Index: "mail", Schema: 1, Field: "Mail", Hash: 1<<63 + 5}},
			Conversions: []membership.Conversion{{Type: "account", From: 1, To: 2, Changes: []string{"Mail"}}}}},
		"rebuilt": {At: 17, Rebuilt: &membership.Build{Type: "account", Index: "mail", Number: 2}},
		"restore": {At: 18, Delivery: &membership.DeliveryCommand{EndRestore: "q",
			BeginRestore: &membership.RunningRestore{ID: "r", Types: []string{"account"}, Key: "ada", Began: 18}}},
		"restore-types": {At: 19, Delivery: &membership.DeliveryCommand{
			BeginRestore: &membership.RunningRestore{ID: "r", Continues: "s", NewTypes: map[string]int{"cart": 5}}}},
		"upgrade": {At: 15, Upgrade: &membership.Upgrade{To: 2}},
	}
}

// samplePlacement has every field set.
func samplePlacement() *membership.Placement {
	set := []ring.Member{{ID: "a", Zone: "z", Weight: 2, TokenSeed: "c"}, {ID: "b", Weight: 1}}
	ch := membership.Change{ID: "c-7", Key: "k", Add: []string{"b"}, Remove: []string{"c"}, Members: []string{"a", "b"},
		Replicas: []membership.Count{{Type: "b", Replicas: 2}}, By: "ops", Why: "more room",
		Weights: []membership.Weight{{Member: "a", Weight: 2}},
		Outcome: membership.Aborted, Because: "d died", Paused: true, Started: 3, Ended: 4,
		Steps: 2, StepDone: 1, StartedAt: 1700000000000, EndedAt: 1700000001000}
	return &membership.Placement{ClusterID: "c1", Revision: 12, Version: 5, Previous: set[:1], SumKey: [16]byte{1, 15: 0xff},
		Target: set, Base: set[:1], Next: set, Stage: membership.StageSwitch, StageBegan: 5, StepBegan: 4,
		Members: []membership.Member{{ID: "a", Incarnation: 1<<63 + 5, Start: 1<<63 + 9, Address: "a:8621", HTTP: "a:8620",
			Zone: "z", Weight: 2, State: membership.Active, Phase: membership.Stopped, Down: true, Refilling: true, GivenUp: true,
			Cause: membership.CauseRequested, Nonce: 8, Durable: true, StoreMissing: true, DiskFull: true, Code: 11, Since: 3, Drained: true,
			Marked: 6, NonVoter: true, Types: 7, Program: "1.4", Supports: admin.Versions{Oldest: 1, Newest: 1}}},
		Former: []membership.Count{{Type: "b", Replicas: 4}}, Counts: []membership.Count{{Type: "b", Replicas: 2}},
		Kept:   []membership.Kept{{Member: "a", Ring: set[:1]}},
		Shift:  &membership.Shift{Release: "a", Count: &membership.Count{Type: "b", Replicas: 2}},
		Single: true,
		Departed: []membership.Departure{{Member: "c", Incarnation: 9, Start: 3, Nonce: 4, Cause: membership.CauseDown,
			Drained: true, Weight: 2}},
		Steering: membership.Steering{Revision: 11, Cordoned: []string{"a"}, Reserved: []string{"b"}, IsManual: true,
			Preferences: []membership.Preference{{Token: 1<<63 + 5, Member: "b", Type: "kv", Key: "k", Why: "hot", Revision: 10}}},
		HeldBack:          membership.HeldBack{Add: []string{"b"}, Remove: []string{"a"}, Check: "replicas", Why: "too few"},
		RemovalsSuspended: true,
		TypeSets: []membership.TypeSet{{ID: 7, Types: []membership.Type{{Name: "b", Replicas: 1, Methods: []string{"add"},
			Private: []string{"add"}, Converts: []string{"Name"}, Schema: 1, Indexes: []membership.Index{{Name: "mail", IsUnique: true}},
			Fields: []membership.Field{{Of: membership.OfState, Path: "Mail", Kind: "string"}}}}}},
		Founding: &membership.Founding{From: membership.Source{Location: "/backups", AsOf: 1700000000000},
			Plan: &membership.FoundingPlan{File: "/backups/1.snap", SHA256: "ab", At: 1<<63 + 5, Keys: 2, Entries: 4, Segments: 1,
				Indexed: []string{"account"}, AbandonedTypes: []string{"cart"}, MissingMembers: []string{"z"}},
			Loads: []membership.Load{{Member: "a", Start: 1<<63 + 9, Entries: 3, IsDone: true, Problem: "full"}}},
		Founders: []string{"a"}, Banned: []membership.Ban{{Member: "a", Incarnation: 4}},
		Ring: ring.Params{Hash: 1, VNodes: 8}, Replicas: map[string]int{"": 3, "kv": 2, "b": 1, "a": 1},
		Running: &ch, History: []membership.Change{ch},
		Reports:  []membership.Report{{Member: "b", Incarnation: 6, StageBegan: 5, What: membership.Filled}},
		Limits:   membership.Limits{Rate: 1 << 40, CPUPercent: 40},
		Lost:     []membership.Loss{{Version: 2, Bans: []membership.Ban{{Member: "c", Incarnation: 9}}, By: "ops", Why: "fire"}},
		Pins:     []membership.Pin{{Member: "a", Type: "kv", Keys: 3}},
		Settings: []membership.SettingChange{{Name: "limits", Revision: 9}},
		Recovered: &membership.Recovery{Version: 5, Lost: []string{"c"}, At: 1700000000000,
			By: "ops", Why: "fire", Forgot: []membership.Gap{{After: 3, Before: 5}}}, ClusterVersion: 1,
		Constraints: []membership.Constraint{{Type: "account", Index: "mail", IsUnique: true}},
		Building:    []membership.Constraint{{Type: "account", Index: "mail", IsUnique: true}},
		Builds: []membership.BuildState{{Build: membership.Build{Type: "account", Index: "mail", Number: 2},
			DisputedBy: []string{"a"}, IsRebuilding: true, Schema: 1, Processes: 1<<63 + 3,
			Samples: []membership.Sample{{Type: "account", Index: "mail", Schema: 1, Field: "Mail", Hash: 1<<63 + 5}}}},
		Conversions: []membership.Conversion{{Type: "account", From: 1, To: 2, Changes: []string{"Mail"}}},
		Shapes: []membership.Shape{{Type: "account",
			Fields:  []membership.Field{{Of: membership.OfState, Path: "Mail", Kind: "string"}},
			Retired: []membership.Field{{Of: membership.OfMessage + "pay", Path: "Note", Kind: "string"}}}},
		Schemas: map[string]int{"account": 1},
		Delivery: membership.Delivery{Paused: true, Resumed: 4, ImportsUntil: 5, RaisedFrom: 2, RaisedTo: 4, BackupRetention: 6,
			Origins: []string{"c0"},
			Adopted: 18, Restored: 3,
			Snapshots: []membership.RunningSnapshot{{ID: "s", Version: 5, Began: 17}},
			Restores: []membership.RunningRestore{{ID: "r", Types: []string{"account"}, Key: "ada", Prefix: "a", Began: 18,
				Continues: "s", IsForeign: true, Origins: []string{"c0"}, NewTypes: map[string]int{"cart": 5}}}}}
}

// golden compares data with a file in testdata. With -update, it writes the file if there is none.
// It never changes one, because members and logs of older programs have these bytes.
func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	dump := []byte(hex.Dump(got))
	want, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && *update {
		want, err = dump, os.WriteFile(path, dump, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(want, dump) {
		t.Errorf("%s differs: members with older programs cannot read these bytes. "+
			"Use the tag since for new fields, and give their sample a new name. Got:\n%s", path, dump)
	}
}

// TestOldBytes reads all golden files, also those of older versions. Encoding the result again must
// make the same bytes, so no field was lost.
func TestOldBytes(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.hex")
	if err != nil || len(paths) == 0 {
		t.Fatal(paths, err)
	}
	for _, path := range paths {
		b := undump(t, path)
		var again []byte
		if strings.HasPrefix(filepath.Base(path), "command-") {
			var c membership.Command
			if c, err = command.Decode(b); err == nil {
				again, err = command.Encode(c)
			}
		} else {
			var p *membership.Placement
			if p, err = membership.Restore(b); err == nil {
				again, err = membership.Snapshot(p)
			}
		}
		if err != nil || !bytes.Equal(again, b) {
			t.Errorf("%s: %v, became:\n%s", path, err, hex.Dump(again))
		}
	}
}

// undump returns the bytes in the output of hex.Dump.
func undump(t *testing.T, path string) (out []byte) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		b, err := hex.DecodeString(strings.ReplaceAll(line[10:58], " ", ""))
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		out = append(out, b...)
	}
	return out
}

func TestCommandGolden(t *testing.T) {
	for name, c := range samples() {
		t.Run(name, func(t *testing.T) {
			b, err := command.Encode(c)
			if err != nil {
				t.Fatal(err)
			}
			golden(t, "command-"+name+".hex", b)
			back, err := command.Decode(b)
			if err != nil {
				t.Fatal(err)
			}
			c.Format = back.Format
			if !reflect.DeepEqual(c, back) {
				t.Errorf("round trip: %+v became %+v", c, back)
			}
			for i := range b {
				if _, err := command.Decode(b[:i]); err == nil {
					t.Errorf("the first %d of %d bytes are taken for a command", i, len(b))
				}
			}
		})
	}
}

func TestDecodeErrors(t *testing.T) {
	good, err := command.Encode(samples()["pause"])
	if err != nil {
		t.Fatal(err)
	}
	huge := bytes.Repeat([]byte(" "), command.MaxBytes+1)
	huge[0] = good[0]
	entry := func(field string, value any) []byte {
		return append([]byte{1}, msgpack.Marshal(map[string]any{"Format": 1, field: value})...)
	}
	for name, c := range map[string]struct {
		b    []byte
		want error
	}{
		"empty":          {nil, membership.ErrShort},
		"other format":   {append([]byte{255}, good[1:]...), membership.ErrVersion},
		"no format":      {append([]byte{0}, good[1:]...), membership.ErrVersion},
		"a later one":    {append([]byte{uint8(upgrade.Supported().Newest) + 1}, good[1:]...), membership.ErrVersion},
		"too long":       {huge, membership.ErrCorrupt},
		"trailing bytes": {append(bytes.Clone(good), '{', '}'), membership.ErrCorrupt},
		"unknown field":  {entry("Explode", 1), membership.ErrCorrupt},
		"unnamed field":  {entry("", 1), membership.ErrCorrupt},
		"nested field":   {entry("Abort", map[string]int{"Explode": 1}), membership.ErrCorrupt},
		"no MessagePack": {append([]byte{good[0]}, `hello`...), membership.ErrCorrupt},
		"unknown stage":  {entry("Advance", membership.Advance{Stage: 3}), membership.ErrCorrupt},
		"unknown phase":  {entry("Phase", membership.PhaseCommand{Phase: 9}), membership.ErrCorrupt},
		"invalid UTF-8":  {entry("Abort", membership.ChangeRef{ID: "\xff"}), membership.ErrCorrupt},
		"valid":          {entry("Advance", membership.Advance{Stage: 2}), nil},
	} {
		if _, err := command.Decode(c.b); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, not %v", name, err, c.want)
		}
	}
	oversized := &membership.ChangeCommand{Why: strings.Repeat("x", command.MaxBytes)}
	if _, err := command.Encode(membership.Command{Change: oversized}); err == nil {
		t.Error("a command that no member would read can be encoded")
	}
}

// The snapshots of earlier cluster versions are read, and written again with the same bytes.
func TestOlderSnapshotsKeepTheirBytes(t *testing.T) {
	for version := 1; version < upgrade.Supported().Newest; version++ {
		name := fmt.Sprintf("snapshot-%d.hex", version)
		dump, err := os.ReadFile(filepath.Join("testdata", name))
		if err != nil {
			t.Fatal(err)
		}
		var b []byte
		for line := range strings.Lines(string(dump)) {
			const from, to = 10, 59 // the columns of hex.Dump that have the bytes
			if b, err = hex.AppendDecode(b, bytes.ReplaceAll([]byte(line[from:to]), []byte(" "), nil)); err != nil {
				t.Fatal(err)
			}
		}
		p, err := membership.Restore(b)
		if err == nil {
			b, err = membership.Snapshot(p)
		}
		if err != nil {
			t.Fatal(err)
		}
		golden(t, name, b)
	}
}

func TestSnapshotGolden(t *testing.T) {
	p := samplePlacement()
	everySet(t, reflect.ValueOf(*p), "Placement")
	b, err := membership.Snapshot(p)
	if err != nil {
		t.Fatal(err)
	}
	golden(t, fmt.Sprintf("snapshot-%d.hex", upgrade.Supported().Newest), b)
	back, err := membership.Restore(b)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(p, back) {
		t.Errorf("round trip:\n%+v\n%+v", p, back)
	}
	if membership.Digest(p) != membership.Digest(back) {
		t.Error("digest differs after the round trip")
	}
}

// everySet fails if a field has its zero value, because the golden file would not cover it.
func everySet(t *testing.T, v reflect.Value, path string) {
	t.Helper()
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.Tag.Get("json") != "-" { // not part of the format
				everySet(t, v.Field(i), path+"."+f.Name)
			}
		}
	case reflect.Pointer:
		if !v.IsNil() {
			everySet(t, v.Elem(), path)
			return
		}
		t.Errorf("%s is not set", path)
	case reflect.Slice, reflect.Map:
		if v.Len() == 0 {
			t.Errorf("%s is empty", path)
		}
		if v.Kind() == reflect.Slice && v.Len() > 0 {
			everySet(t, v.Index(0), path+"[0]")
		}
	default:
		if v.IsZero() {
			t.Errorf("%s is not set", path)
		}
	}
}

func TestRestoreErrors(t *testing.T) {
	good, err := membership.Snapshot(samplePlacement())
	if err != nil {
		t.Fatal(err)
	}
	for i := range good {
		if _, err := membership.Restore(good[:i]); !errors.Is(err, membership.ErrShort) {
			t.Errorf("the first %d of %d bytes: %v", i, len(good), err)
		}
	}
	for i := range good {
		b := bytes.Clone(good)
		b[i] ^= 0x10
		if _, err := membership.Restore(b); err == nil {
			t.Errorf("a flip in byte %d is not seen", i)
		}
	}
	change := func(i int, v byte) []byte {
		b := bytes.Clone(good)
		b[i] = v
		return b
	}
	long := bytes.Clone(good)
	binary.BigEndian.PutUint64(long[8:], 1<<62)
	for name, c := range map[string]struct {
		b    []byte
		want error
	}{
		"no magic":       {change(0, 'X'), membership.ErrCorrupt},
		"other version":  {change(4, 9), membership.ErrVersion},
		"reserved byte":  {change(6, 1), membership.ErrCorrupt},
		"huge length":    {long, membership.ErrCorrupt},
		"trailing byte":  {append(bytes.Clone(good), 0), membership.ErrCorrupt},
		"checksum":       {change(len(good)-1, good[len(good)-1]+1), membership.ErrCorrupt},
		"body":           {change(100, good[100]+1), membership.ErrCorrupt},
		"unknown field":  {sealed(`{"explode":1}`), membership.ErrCorrupt},
		"trailing value": {sealed(`{} {}`), membership.ErrCorrupt},
	} {
		if _, err := membership.Restore(c.b); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, not %v", name, err, c.want)
		}
	}
}

// sealed returns a snapshot with any body and a valid checksum.
func sealed(body string) []byte {
	b := append([]byte("CMSN"), 1, 0, 0, 0)
	b = binary.BigEndian.AppendUint64(b, uint64(len(body)))
	b = append(b, body...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

// TestTextRoundTrip checks that names in JSON are parsed to their values, and that unknown names
// are refused.
func TestTextRoundTrip(t *testing.T) {
	type named struct {
		Stages   []membership.Stage
		States   []membership.State
		Whats    []membership.What
		Outcomes []membership.Outcome
	}
	in := named{[]membership.Stage{0, 1, 2}, []membership.State{0, 1, 2}, []membership.What{0, 1, 2, 3}, []membership.Outcome{0, 1, 2, 3}}
	b, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	var out named
	if err := json.Unmarshal(b, &out); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(in, out) || strings.Contains(string(b), "unknown") {
		t.Errorf("%s became %+v", b, out)
	}
	for _, field := range []string{"Stages", "States", "Whats", "Outcomes"} {
		if err := json.Unmarshal([]byte(`{"`+field+`":["other"]}`), &out); err == nil {
			t.Errorf("an unknown value of %s is taken", field)
		}
	}
	for c := membership.CodeOK; c <= membership.CodeKeyReused; c++ {
		if strings.Contains(c.String(), "unknown(") {
			t.Errorf("code %d has no name", c)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, c := range samples() {
		b, err := command.Encode(c)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := command.Decode(b)
		if err != nil {
			return
		}
		// A decoded command can be applied, to an empty cluster and to a running one, and encoded
		// again.
		for _, p := range []membership.Placement{{}, *samplePlacement(), running(t)} {
			next, _ := membership.Apply(p, c)
			if next.ClusterVersion < 0 || next.ClusterVersion > upgrade.Supported().Newest {
				continue // only the first leader's Init could set this, and it sends a version that it supports
			}
			snapshot, err := membership.Snapshot(&next)
			if err != nil {
				t.Fatal(err)
			}
			if back, err := membership.Restore(snapshot); err != nil || membership.Digest(back) != membership.Digest(&next) {
				t.Fatalf("the result of %+v does not survive a snapshot: %v", c, err)
			}
		}
		if _, err := command.Encode(c); err != nil && len(b) < command.MaxBytes/8 {
			t.Fatalf("%+v cannot be encoded: %v", c, err)
		}
	})
}

// running is a cluster during a change.
func running(t testing.TB) membership.Placement {
	var p membership.Placement
	for i, c := range []membership.Command{
		{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: 1, VNodes: 2}, Replicas: 2}},
		{Register: &membership.Register{Member: membership.Member{ID: "a", Incarnation: 1, Address: "a:1", Weight: 1}}},
		{Register: &membership.Register{Member: membership.Member{ID: "b", Incarnation: 1, Address: "b:1", Weight: 1}}},
		{Change: &membership.ChangeCommand{Add: []string{"a"}}},
		{Change: &membership.ChangeCommand{Add: []string{"b"}}},
	} {
		var r membership.Result
		if p, r = membership.Apply(p, c); r.Code != membership.CodeOK {
			t.Fatalf("entry %d: %+v", i, r)
		}
	}
	return p
}

func FuzzRestore(f *testing.F) {
	for _, p := range []membership.Placement{{}, *samplePlacement(), running(f)} {
		b, err := membership.Snapshot(&p)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, false)
		f.Add(b[16:len(b)-32], true)
	}
	f.Fuzz(func(t *testing.T, b []byte, seal bool) {
		if seal {
			b = sealed(string(b))
		}
		p, err := membership.Restore(b)
		if err != nil {
			return
		}
		again, err := membership.Snapshot(p)
		if err != nil {
			t.Fatal(err)
		}
		q, err := membership.Restore(again)
		if err != nil {
			t.Fatalf("what was restored cannot be restored again: %v", err)
		}
		if membership.Digest(p) != membership.Digest(q) {
			t.Fatalf("digest differs:\n%+v\n%+v", p, q)
		}
	})
}

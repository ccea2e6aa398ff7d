package membership

import (
	"fmt"
	"strings"

	"chainmail/internal/binenc"
	"chainmail/ring"
)

var (
	stageNames = binenc.Names{"stable", "copy", "switch"}
	whatNames  = binenc.Names{"nothing", "copied", "filled", "refilled", "single"}
	codeNames  = binenc.Names{"ok", "unchanged", "stale", "change-running", "unknown-member", "unknown-change",
		"invalid", "banned", "not-ready", "key-reused", "pinned", "superseded", "types", "cluster-version"}
)

func (s Stage) String() string                { return stageNames.Name(uint8(s)) }
func (s Stage) MarshalText() ([]byte, error)  { return []byte(s.String()), nil }
func (s *Stage) UnmarshalText(b []byte) error { return stageNames.Parse(b, (*uint8)(s)) }

func (w What) String() string                { return whatNames.Name(uint8(w)) }
func (w What) MarshalText() ([]byte, error)  { return []byte(w.String()), nil }
func (w *What) UnmarshalText(b []byte) error { return whatNames.Parse(b, (*uint8)(w)) }

func (c Code) String() string { return codeNames.Name(uint8(c)) }

// SetString formats a member set as {a,b,c}.
func SetString(ms []ring.Member) string {
	ids := make([]string, len(ms))
	for i, m := range ms {
		ids[i] = m.ID
	}
	return "{" + strings.Join(ids, ",") + "}"
}

// String returns a placement in the form "v7 switch {a,b,c}->{a,b,c,d} target {b,c,d}".
func (p *Placement) String() string {
	s := fmt.Sprintf("v%d %s %s", p.Version, p.Stage, SetString(p.Base))
	if p.Stage != StageStable {
		s += "->" + SetString(p.Next) + " target " + SetString(p.Target)
	}
	if p.Shift != nil {
		s += ", " + p.Shift.String()
	}
	for _, k := range p.Kept {
		s += ", keeps " + k.Member
	}
	return s
}

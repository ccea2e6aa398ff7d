package membership

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"chainmail/internal/upgrade"
)

// The cluster version decides which commands and fields the log may have, see package upgrade. A
// command or a field that needs version 2 or later has that version in the tag since:
//
//	Watched []string `json:"watched,omitempty" since:"2"`
//
// Encode, Apply and TestVersions use the tag.

// Readable returns ErrVersion if a program cannot read the log of a cluster with a version.
func Readable(s upgrade.Versions, version int) error {
	if version > s.Newest {
		return fmt.Errorf("version %d of the cluster is needed, but this program supports %s: %w", version, s, ErrVersion)
	}
	return nil
}

// needs returns the lowest cluster version that allows a value. This is the highest one in the tags
// of the fields that are set.
func needs(v reflect.Value) int {
	n := 1
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			n = needs(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			n = max(n, needs(v.Index(i)))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); !f.IsZero() {
				since, _ := strconv.Atoi(v.Type().Field(i).Tag.Get("since"))
				n = max(n, since, needs(f))
			}
		}
	}
	return n
}

// Cluster returns the version of the cluster.
func (p *Placement) Cluster() int { return max(p.ClusterVersion, 1) }

// newest returns the highest cluster version that a listed member supports.
func (p *Placement) newest() int {
	n := p.Cluster()
	for _, m := range p.Members {
		n = max(n, m.Supports.Newest)
	}
	return n
}

// common returns the highest cluster version that every listed member supports.
func (p *Placement) common() int {
	n := p.newest()
	for _, m := range p.Members {
		n = min(n, max(m.Supports.Newest, 1))
	}
	return n
}

// prevents returns a sentence for each listed member that does not support a cluster version.
func (p *Placement) prevents(version int) []string {
	out := []string{}
	for _, m := range p.Members {
		if !m.Supports.Has(version) {
			out = append(out, p.unsupportedText(m, version))
		}
	}
	return out
}

// UpgradeStatus is how far an upgrade of the members' programs is.
type UpgradeStatus struct {
	Version int `json:"version"` // of the cluster
	Newest  int `json:"newest"`  // the highest version that a member supports, which finalizing leads to
	// Prevents has a sentence for each member that does not support the newest version.
	Prevents []string  `json:"prevents"`
	Members  []Program `json:"members"`
	Rollouts []Rollout `json:"rollouts,omitempty"` // of schema versions
}

// Program is the program of a member.
type Program struct {
	Member   string           `json:"member"`
	Version  string           `json:"program"`
	Supports upgrade.Versions `json:"supports"` // cluster versions
	Down     bool             `json:"down"`
}

// Upgrade returns how far an upgrade of the members' programs is. It is finalized if Newest is the
// cluster's version.
func (p *Placement) Upgrade() UpgradeStatus {
	n := p.newest()
	u := UpgradeStatus{Version: p.Cluster(), Newest: n, Prevents: p.prevents(n), Members: []Program{}, Rollouts: p.Rollouts()}
	for _, m := range p.Members {
		u.Members = append(u.Members, Program{m.ID, m.Program, m.Supports, m.Down})
	}
	return u
}

// unsupportedText returns a sentence about a member whose program does not support a cluster version.
func (p *Placement) unsupportedText(m Member, version int) string {
	s := fmt.Sprintf("member %s has a program%s that supports %s of the cluster, not %d: start it with ", m.ID, program(m), m.Supports, version)
	if i := slices.IndexFunc(p.Members, func(o Member) bool { return o.ID != m.ID && o.Supports.Has(version) }); i >= 0 {
		return s + "the program that member " + p.Members[i].ID + " has" + program(p.Members[i])
	}
	return s + "a program that does"
}

func program(m Member) string {
	if m.Program == "" {
		return ""
	}
	return " (" + m.Program + ")"
}

// Unsupported returns a refusal if a member's program does not support the cluster's version.
func (p *Placement) Unsupported(m Member) Result {
	if v := p.Cluster(); p.ClusterID != "" && !m.Supports.Has(v) {
		return Result{Code: CodeVersion, Version: p.Version, Text: p.unsupportedText(m, v)}
	}
	return Result{}
}

// TooEarly returns a refusal if the cluster version does not allow an encoded command yet. Such a
// command must not get into the log, because it would stop the members with an older program. This
// program need not know the command.
func (p *Placement) TooEarly(command []byte) Result {
	if len(command) == 0 || int(command[0]) <= p.Cluster() {
		return Result{}
	}
	return Result{Code: CodeVersion, Version: p.Version, Text: fmt.Sprintf(
		"the command needs version %d of the cluster, which has version %d; see: cluster upgrade status", int(command[0]), p.Cluster())}
}

// upgrade raises the cluster version.
func (p *Placement) upgrade(c Upgrade) Result {
	if c.To <= p.Cluster() {
		return Result{Code: CodeUnchanged}
	}
	if c.To > p.newest() {
		return invalid("no member supports version %d of the cluster", c.To)
	}
	if reasons := p.prevents(c.To); len(reasons) > 0 {
		return Result{Code: CodeVersion, Text: strings.Join(reasons, "; ")}
	}
	p.ClusterVersion = c.To
	return Result{}
}

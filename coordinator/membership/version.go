package membership

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"chainmail/admin"
	"chainmail/internal/upgrade"
)

// The cluster version decides which commands and fields may appear in the Raft log; see package
// upgrade. A command or a field that needs version 2 or later declares it in a "since" struct tag:
//
//	Labels []string `json:"labels,omitempty" since:"2"`
//
// MinVersion and TestVersions use the tag.

// Readable checks that a binary that supports the cluster versions s can read data of the given
// cluster version. If the data is too new, the error matches ErrVersion.
func Readable(s admin.Versions, version int) error {
	if version > s.Newest {
		return fmt.Errorf("version %d of the cluster is needed, but this program supports %s: %w",
			version, s, ErrVersion)
	}
	return nil
}

// MinVersion returns the lowest cluster version that allows the command.
func (c Command) MinVersion() uint8 { return uint8(minVersion(reflect.ValueOf(c))) }

// minVersion returns the lowest cluster version at which the command v, or a part of one, may
// enter the Raft log. That is the highest "since" tag among the fields that are set, at any depth,
// and at least 1.
func minVersion(v reflect.Value) int {
	n := 1
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			n = minVersion(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			n = max(n, minVersion(v.Index(i)))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); !f.IsZero() {
				since, _ := strconv.Atoi(v.Type().Field(i).Tag.Get("since"))
				n = max(n, since, minVersion(f))
			}
		}
	}
	return n
}

// Cluster returns the cluster version, which decides what commands may appear in the Raft log. A
// cluster that is not formed yet has version 1, which allows the entry that forms it.
func (p *Placement) Cluster() int { return max(p.ClusterVersion, 1) }

// supportedBy returns the cluster versions that the binary of m supports. A recovery may have lost
// them. Only the current version is certain then, because the cluster had admitted m.
func (p *Placement) supportedBy(m Member) admin.Versions {
	return cmp.Or(m.Supports, admin.Versions{Oldest: p.Cluster(), Newest: p.Cluster()})
}

// newestVersion returns the highest cluster version that a listed member supports.
func (p *Placement) newestVersion() int {
	n := p.Cluster()
	for _, m := range p.Members {
		n = max(n, m.Supports.Newest)
	}
	return n
}

// commonVersion returns the highest cluster version that every listed member supports.
func (p *Placement) commonVersion() int {
	n := p.newestVersion()
	for _, m := range p.Members {
		n = min(n, p.supportedBy(m).Newest)
	}
	return n
}

// whyUnsupported returns an explanation for each listed member that does not support a cluster
// version.
func (p *Placement) whyUnsupported(version int) []string {
	out := []string{}
	for _, m := range p.Members {
		if !p.supportedBy(m).Has(version) {
			out = append(out, p.unsupportedText(m, version))
		}
	}
	return out
}

// UpgradeStatus describes the progress of a rolling upgrade of the members' binaries.
type UpgradeStatus struct {
	Version int `json:"version"` // the current cluster version
	// Newest is the highest cluster version that any member supports. Finalizing raises Version to
	// it.
	Newest int `json:"newest"`
	// Prevents has an explanation for each member that does not support Newest, and so prevents
	// finalizing the upgrade.
	Prevents []string  `json:"prevents"`
	Members  []Program `json:"members"`
	Rollouts []Rollout `json:"rollouts,omitempty"` // schema rollouts in progress
}

// Program describes the binary that a member runs.
type Program struct {
	Member   string         `json:"member"`
	Version  string         `json:"program"`
	Supports admin.Versions `json:"supports"` // cluster versions
	Down     bool           `json:"down"`
}

// Upgrade returns the progress of a rolling upgrade. The upgrade is finalized if Newest equals
// Version.
func (p *Placement) Upgrade() UpgradeStatus {
	n := p.newestVersion()
	u := UpgradeStatus{Version: p.Cluster(), Newest: n, Prevents: p.whyUnsupported(n),
		Members: []Program{}, Rollouts: p.Rollouts()}
	for _, m := range p.Members {
		u.Members = append(u.Members, Program{m.ID, m.Program, p.supportedBy(m), m.Down})
	}
	return u
}

// unsupportedText returns the error text for a member whose binary does not support a cluster
// version.
func (p *Placement) unsupportedText(m Member, version int) string {
	s := fmt.Sprintf("member %s has a program%s that supports %s of the cluster, not %d: start it with ",
		m.ID, program(m), p.supportedBy(m), version)
	supportsIt := func(o Member) bool { return o.ID != m.ID && p.supportedBy(o).Has(version) }
	if i := slices.IndexFunc(p.Members, supportsIt); i >= 0 {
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

// Unsupported returns a Result with CodeVersion if a member's binary does not support the cluster
// version, and CodeOK otherwise.
func (p *Placement) Unsupported(m Member) Result {
	if v := p.Cluster(); p.ClusterID != "" && !p.supportedBy(m).Has(v) {
		return Result{Code: CodeVersion, Version: p.Version, Text: p.unsupportedText(m, v)}
	}
	return Result{}
}

// TooEarly returns a Result with CodeVersion if an encoded command needs a higher cluster version,
// and CodeOK otherwise. Such a command must not enter the Raft log, because it would stop members
// with an older binary. TooEarly reads only the format byte, so it also works for commands that
// this binary does not know.
func (p *Placement) TooEarly(command []byte) Result {
	// The command that forms a cluster sets its version.
	if len(command) == 0 || int(command[0]) <= p.Cluster() || p.ClusterID == "" && command[0] >= upgrade.Founding {
		return Result{}
	}
	return Result{Code: CodeVersion, Version: p.Version, Text: fmt.Sprintf(
		"the command needs version %d of the cluster, which has version %d; see: cluster upgrade status",
		int(command[0]), p.Cluster())}
}

// upgrade raises the cluster version.
func (p *draft) upgrade(c Upgrade) Result {
	if c.To <= p.Cluster() {
		return Result{Code: CodeUnchanged}
	}
	if c.To > p.newestVersion() {
		return invalid("no member supports version %d of the cluster", c.To)
	}
	if reasons := p.whyUnsupported(c.To); len(reasons) > 0 {
		return Result{Code: CodeVersion, Text: strings.Join(reasons, "; ")}
	}
	if p.Cluster() < upgrade.RetiredFields {
		p.retireFields()
	}
	p.ClusterVersion = c.To
	return Result{}
}

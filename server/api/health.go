package api

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
	"chainmail/internal/report"
)

// Health is a one-line summary of a cluster's health.
type Health struct {
	Level string `json:"level"` // good, busy, warning or bad
	Text  string `json:"text"`
	Next  string `json:"next,omitempty"` // what to do about it
}

// The levels of Health.
const (
	levelGood    = "good"
	levelBusy    = "busy" // a change or refill is in progress; no action is needed
	levelWarning = "warning"
	levelBad     = "bad"
)

// NoClusterHint is the advice for a member that belongs to no cluster.
const NoClusterHint = "cluster join ADDR, or for a new cluster: cluster bootstrap --voter ID=HOST:PORT ..."

// healthOf summarizes an overview by its most urgent condition.
func healthOf(o Overview) Health {
	s := o.Status
	switch {
	case s.NotJoined != "":
		return Health{levelBad, s.Member + " is not let into its cluster: " + s.NotJoined, "cluster members, on another member"}
	case s.Forming:
		return Health{levelBad, s.Member + " waits for the first leader of its cluster", "start the other voters"}
	case s.ClusterID == "":
		return Health{levelBad, s.Member + " knows no cluster", NoClusterHint}
	case s.Split() != nil:
		return Health{levelBad, s.Split().Error(), "cluster status, on the members of both logs"}
	case s.Leader == "":
		return Health{levelBad, "No leader: keys are served, but members cannot change",
			"start more of the members that vote; cluster members lists them"}
	case len(s.StoreMissing) > 0:
		return Health{levelBad, capitalize(s.StoreMissingText()), s.StoreMissingHint()}
	case s.HeldBack.Check != "":
		return Health{levelBad, capitalize(s.HeldBack.String()), s.HeldBackHint()}
	case len(s.Down) > 0:
		return Health{levelBad, subjectOf(s.Down) + " down",
			"start it again, or: cluster change apply --remove " + strings.Join(s.Down, " --remove ")}
	case len(s.Keepers) > 0:
		return Health{levelBad, subjectOf(s.Keepers) + " down, with the only copies of some keys",
			"start it again, or if its disk is lost: " + report.DeclareLostCommand(s.Keepers...)}
	case s.DiskWarning() != "":
		return Health{levelBad, capitalize(s.DiskWarning()), "see docs/operations.md#a-disk-is-full"}
	case len(s.Conflicts) > 0:
		return Health{levelWarning, "Another cluster answers: " + s.Conflicts[0].Error(), "check retry_join and DNS"}
	case len(o.Late) > 0:
		return Health{levelWarning, plural.Of(len(o.Late), "key keeps its callers waiting", "keys keep their callers waiting"),
			"cluster actors show TYPE KEY"}
	case o.recentFailures() > 0:
		return Health{levelWarning, plural.Of(o.recentFailures(), "call failed in the last minute", "calls failed in the last minute"),
			"look for chainmail_requests_total in /metrics"}
	case s.MissingMembers > 0:
		return Health{levelWarning, fmt.Sprintf("The ring has %s, %d too few for all copies of its keys",
			plural.Of(len(s.Ring), "member", "members"), s.MissingMembers), s.MissingMembersHint()}
	case s.Running != nil && s.Running.Paused:
		return Health{levelWarning, "The change of members is paused", "cluster change resume"}
	case s.Running != nil:
		return Health{Level: levelBusy, Text: describeChange(*s.Running)}
	case len(s.Refilling) > 0:
		return Health{Level: levelBusy, Text: subjectOf(s.Refilling) + " fetching copies from the others"}
	}
	for _, x := range s.Checks {
		if !x.OK {
			return Health{levelWarning, s.Member + " is not ready: " + x.Why, "cluster status"}
		}
	}
	if len(s.Standbys) > 0 {
		return Health{levelWarning, subjectOf(s.Standbys) + " down, and not on the ring", "cluster members"}
	}
	if len(s.Away) > 0 {
		return Health{levelWarning, subjectOf(s.Away) + " off the ring until the next start",
			"start it again, or retire it: cluster change apply --remove " + strings.Join(s.Away, ",")}
	}
	if s.Members == 1 {
		return Health{Level: levelGood, Text: "The only member is up"}
	}
	return Health{Level: levelGood, Text: fmt.Sprintf("All %d members are up", s.Members)}
}

// StoreMissingText describes s.StoreMissing, which must not be empty.
func (s Status) StoreMissingText() string {
	return "the store is missing on " + plural.List(s.StoreMissing, ", ") + ", so some keys wait"
}

// MissingMembersHint returns what to do about s.MissingMembers.
func (s Status) MissingMembersHint() string {
	if s.Running != nil && len(s.Running.Add) > 0 {
		return "cluster change watch"
	}
	return "cluster change apply --add ID"
}

// StoreMissingHint returns what to do about s.StoreMissing.
func (s Status) StoreMissingHint() string {
	hint := "stop the member, mount the store in place of the new, empty one (data_dir/copies), and start it again"
	stopped := slices.DeleteFunc(slices.Clone(s.Down), func(id string) bool { return slices.Contains(s.StoreMissing, id) })
	if len(stopped) > 0 {
		hint += ", or start " + plural.List(stopped, ", ")
	}
	return hint + "; " + s.declareLostHint()
}

// declareLostHint names all members that may have the only copies, as a declaration must.
func (s Status) declareLostHint() string {
	lost := slices.Concat(s.StoreMissing, s.Down, s.Refilling)
	return "if the data is gone permanently: " + report.DeclareLostCommand(lost...)
}

// HeldBackHint returns what to do about s.HeldBack.
func (s Status) HeldBackHint() string {
	h := s.HeldBack
	if h.Check == "quorums" && len(s.Down) > 0 { // an operator's change would be refused too
		return "start " + plural.List(s.Down, ", ") + " again; " + s.declareLostHint()
	}
	flags := ""
	if s.Running != nil {
		flags += " --retarget"
	}
	if len(h.Add) > 0 {
		flags += " --add " + strings.Join(h.Add, ",")
	}
	if len(h.Remove) > 0 {
		flags += " --remove " + strings.Join(h.Remove, ",")
	}
	if len(h.Remove) > 0 && slices.Contains(s.Down, h.Remove[0]) {
		return "start " + plural.List(h.Remove, ", ") + " again, or plan a replacement: cluster change plan" + flags + " --add NEW"
	}
	return "correct that, and the leader continues; to see all checks: cluster change plan" + flags
}

// capitalize returns text, which must begin with an ASCII letter, as the start of a sentence.
func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// describeChange describes a running change in a short phrase.
func describeChange(ch membership.Change) string {
	add, remove := plural.List(ch.Add, ", "), plural.List(ch.Remove, ", ")
	switch {
	case add != "" && remove != "":
		return "Adding " + add + ", removing " + remove
	case add != "":
		return "Adding " + add
	case remove != "":
		return "Removing " + remove
	}
	return "Changing the number of copies"
}

// subjectOf formats member IDs as the start of a sentence: "a is", or "a, b and c are". For a long
// list it returns the count: "33 members are".
func subjectOf(ids []string) string {
	if n := len(ids); n > plural.MaxListed {
		return fmt.Sprintf("%d members are", n)
	} else if n > 1 {
		return strings.Join(ids[:n-1], ", ") + " and " + ids[n-1] + " are"
	}
	return ids[0] + " is"
}

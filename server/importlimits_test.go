package server

import (
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/internal/actors/codec"
)

func TestKeyPinnedToAMissingMemberStoresNoRow(t *testing.T) {
	printers := actor.NewType("printer", actor.Options[struct{ Pages int }]{Pinned: true})
	withTypes(t, func(t *testing.T, s *scene) {
		here := `{"key":"a@` + s.Any().ID() + `","state":{"Pages":1}}`
		file := s.file("f", here, `{"key":"b@gone","state":{"Pages":2}}`)
		for _, flags := range []string{"--dry-run ", ""} {
			s.expect("actors import printer "+flags+file, exitUsage, `f:2: the key is pinned to member "gone"`, "nothing was stored")
		}
		if got := s.export("printer"); got != "" {
			t.Errorf("got %s, want no key", got)
		}
		s.expect("actors import printer "+s.file("f", here), exitOK, "1 row")
	}, printers)
}

// The member's limit is not known to the command, but the file is wrong all the same.
func TestRowBeyondTheMembersLimitIsAFaultOfItsLine(t *testing.T) {
	lists := actor.NewType("list", actor.Options[struct{ Numbers []int }]{})
	withTypes(t, func(t *testing.T, s *scene) {
		large := `{"key":"b","state":{"Numbers":[` + strings.Repeat("0,", codec.MaxJSONValues) + `0]}}`
		file := s.file("f", `{"key":"a","state":{}}`, large)
		s.expect("actors import list "+file, exitUsage, "f:2: the member refuses the row", "JSON values", "nothing was stored")
	}, lists)
}

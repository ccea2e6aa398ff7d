package whole

import (
	"math"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

func TestParseStamp(t *testing.T) {
	s := protocol.Stamp{Epoch: protocol.Epoch{Version: 7, Number: math.MaxUint64, Member: "a@b.c"}, Seq: 9}
	if back, err := parseStamp(s.String()); err != nil || back != s {
		t.Errorf("%s is read as %v, %v", s.String(), back, err)
	}
	for _, bad := range []string{"", "1.2.3", "1.2.3@", "1.2@m", "1.2.3.4@m", "a.2.3@m", "-1.2.3@m", "1.2.18446744073709551616@m"} {
		if _, err := parseStamp(bad); err == nil || !strings.Contains(err.Error(), bad) {
			t.Errorf("%q gives %v", bad, err)
		}
	}
}

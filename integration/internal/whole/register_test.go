package whole

import (
	"errors"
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

// A declared loss excuses a missing write, but neither a stamp that goes back nor a later loss.
func TestRegisterAfterLoss(t *testing.T) {
	var losses periods
	r := newRegister("k", &losses)
	put := func(stamp string) error {
		w := &write{name: stamp}
		return r.wrote(w, r.begin(w), stamp, nil)
	}
	get := func(stamp string) error { return r.read(r.begin(nil), r.writes[stamp].value(), stamp, nil) }

	if err := errors.Join(put("1.1.1@m"), put("1.1.2@m"), put("1.1.5@m")); err != nil {
		t.Fatal(err)
	}
	if get("1.1.2@m") == nil {
		t.Error("a stale read is accepted without a loss")
	}
	endLoss := losses.begin()
	endLoss()
	if err := get("1.1.2@m"); err != nil {
		t.Errorf("the first read after a loss: got %v, want no error", err)
	}
	if get("1.1.1@m") == nil {
		t.Error("the key may go back twice after one loss")
	}
	if put("1.1.3@m") == nil {
		t.Error("a stamp below that of a lost write is accepted")
	}
}

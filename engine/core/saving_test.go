package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestSavingMemory has a member that gains keys while it has too little memory. The bulk copy waits
// and says why, and continues when there is memory again. The switch stage does not wait.
func TestSavingMemory(t *testing.T) {
	for stage, want := range map[protocol.Stage]protocol.Reported{protocol.Copy: protocol.ReportCopied,
		protocol.Switch: protocol.ReportFilled} {
		s := newScene(4, aheadAtC)
		d, reports := s.cores["d"], 0
		s.on = func(id string, x Effect) {
			if r, ok := x.(*Report); ok && id == "d" && r.What == want {
				reports++
			}
		}
		s.step("d", 0, &SaveMemory{On: true})
		s.each = func() {
			if s.now != 2000*ms {
				return
			}
			p, _ := d.Progress()
			says := len(p.Sources) > 0 && p.Sources[0].Why != ""
			if waits := d.count() == 0 && reports == 0; waits != (stage == protocol.Copy) || says != waits {
				t.Errorf("%s, with little memory: %d copies, %d reports, progress %+v", stage, d.count(), reports, p)
			}
			s.step("d", s.now, &SaveMemory{})
		}
		s.run(10000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 7, stage, "abc", "abcd", "", map[string]int{"": 3})})
		if d.count() < 50 || reports == 0 {
			t.Errorf("%s, with memory again: %d copies, %d reports", stage, d.count(), reports)
		}
	}
}

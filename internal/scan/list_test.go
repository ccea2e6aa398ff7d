package scan

import (
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/msgpack"
)

func FuzzAnswers(f *testing.F) {
	pages := packPages([]protocol.Page{{Name: "v", Data: []byte("x")}}, false)
	f.Add(msgpack.Marshal(copiesAnswer{Copies: []listedCopy{{Name: "k", Stamp: "1.1.1@m", Pages: pages}}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = msgpack.Unmarshal(data, new(sumsAnswer)), msgpack.Unmarshal(data, new(rangesAnswer))
		var answer copiesAnswer
		if msgpack.Unmarshal(data, &answer) != nil {
			return
		}
		for _, x := range answer.Copies {
			if n := len(x.Pages.unpack()); n > len(x.Pages) {
				t.Errorf("%d bytes have %d pages", len(x.Pages), n)
			}
		}
	})
}

package messages

import (
	"strings"

	"chainmail/engine/protocol"
)

// NewerSends returns the stamps, as text, of the writes in which a handler has sent those messages of a key
// that its saved pages lack.
func NewerSends(state, saved protocol.Pages) map[string]bool {
	stamps := sends(state)
	for stamp := range sends(saved) {
		delete(stamps, stamp)
	}
	return stamps
}

func sends(pages protocol.Pages) map[string]bool {
	stamps := map[string]bool{}
	for p := range pages.Under(protocol.MessagePrefix, "") {
		m, _, _ := Parse(p.Name, p.Data)
		// The runtime's own messages are no effect of a call. Those to a change feed only mirror the state.
		isOfRuntime := protocol.IsInternal(m.Method) || m.Origin != protocol.Key{}
		if end := strings.LastIndexByte(m.ID, ':'); end > 0 && !isOfRuntime { // see Outbox.Send
			stamps[m.ID[:end]] = true
		}
	}
	return stamps
}

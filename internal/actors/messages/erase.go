package messages

import "chainmail/engine/protocol"

// erasedMethod is the OnFailure of a message whose sender has been erased since. Its failure is dropped.
const erasedMethod = "@erased"

// Erase returns the changes that remove a key's dead letters, and its messages to itself. The activation must end
// with that write, because it may have fetched some of those.
//
// Its other messages are still delivered. But their outcomes are dropped, because a reply or a dead letter
// would bring the data back.
func Erase(key protocol.Key, state protocol.Pages) (changes []protocol.Change) {
	for p := range state.Under(protocol.MessagePrefix, "") {
		switch m, status, err := Parse(p.Name, p.Data); {
		case status == Dead || m.To == key:
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		case status == "" || err != nil: // a cursor, or a message that only an operator may discard
		case protocol.IsSegmentType(m.To.Type): // the reply continues the removal of a log
		default:
			m.ReplyTo = ""
			m.OnFailure = erasedMethod
			changes = append(changes, protocol.Change{Name: p.Name, Data: encode(&m)})
		}
	}
	return changes
}

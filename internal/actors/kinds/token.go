package kinds

import (
	"encoding/binary"
	"math"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// keptTokenTTL is how long a key keeps its last fencing token after a delete, and after the time that the
// token stands for. The next one is then higher because of the clock, unless that is wrong by as much.
// Without a limit, deleted keys would fill the disks.
const keptTokenTTL = 30 * 24 * time.Hour

// LastToken returns the last fencing token that an actor has issued, or 0.
func LastToken(state protocol.Pages) (uint64, error) {
	token, err := tokenOfState(state)
	return max(token, keptToken(state)), err
}

func tokenOfState(state protocol.Pages) (uint64, error) {
	data, isStored := state.Data(protocol.TokenPage)
	r := binenc.NewReader(data)
	token := r.Number()
	if isStored && !r.Whole() {
		return 0, Undecodable(protocol.TokenPage, "a fencing token")
	}
	return token, nil
}

// keptToken returns the token in protocol.KeptTokenPage. It follows the page's dedup.Lifetime.
func keptToken(state protocol.Pages) uint64 {
	data, _ := state.Data(protocol.KeptTokenPage)
	return uint64(due.WallIn(data[min(16, len(data)):]))
}

// TokenChange returns the page change that stores token as the last fencing token that an actor
// has issued.
func TokenChange(token uint64) protocol.Change {
	return protocol.Change{Name: protocol.TokenPage, Data: binary.AppendUvarint(nil, token)}
}

// KeepToken returns the changes by which a key remembers a fencing token apart from its state. There are none
// if it does so already, or if the token is 0.
func KeepToken(e *protocol.Execute, token uint64, now due.Wall) []protocol.Change {
	if token <= keptToken(e.State) || e.Cluster < upgrade.KeptTokens {
		return nil
	}
	issuedAt := due.Wall(min(token, math.MaxInt64/1000) * 1000) // tokens count microseconds
	until := max(issuedAt, now).Add(keptTokenTTL)
	data := binary.BigEndian.AppendUint64(dedup.Lifetime(until), token)
	return []protocol.Change{{Name: protocol.KeptTokenPage, Data: data}}
}

// restoreToken returns the changes that must follow those of a restore, so that the key issues neither its
// own fencing tokens again nor the saved ones.
func restoreToken(e *protocol.Execute, saved protocol.Pages, changes []protocol.Change, now due.Wall) []protocol.Change {
	own, _ := LastToken(e.State)
	savedToken, _ := LastToken(saved)
	token := max(own, savedToken)
	switch isReplaced := due.Deletes(changes); {
	case isReplaced && saved.HasState():
		if inSavedState, _ := tokenOfState(saved); token > inSavedState {
			return []protocol.Change{TokenChange(token)}
		}
	case isReplaced || token > own:
		return KeepToken(e, token, now)
	}
	return nil
}

package calls

import (
	"slices"
	"sync"
	"time"

	"chainmail/engine/protocol"
	"chainmail/rpc"
)

const (
	// maxFailedKeys limits the keys that failures holds. They are a sample: one key that is still
	// blocked is enough to show a problem.
	maxFailedKeys = 4
	failedKeyTTL  = time.Minute
	// overloadTTL is how long an overload counts as lasting after the last refused call.
	overloadTTL = 10 * time.Second
)

// failures holds the keys of the latest calls that no actor has answered.
type failures struct {
	mu         sync.Mutex
	list       []failure // the newest first; no key occurs twice
	overload   rpc.Error // of the last call that was refused for overload
	overloadAt time.Time
}

type failure struct {
	key protocol.Key
	at  time.Time
}

func (f *failures) add(call *rpc.Error, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if call.Class == rpc.ErrOverloaded {
		f.overload = *call
		f.overloadAt = now
	}
	if call.Key == "" {
		return
	}
	key := protocol.Key{Type: call.Type, Name: call.Key}
	others := slices.DeleteFunc(f.list, func(x failure) bool { return x.key == key })
	f.list = slices.Insert(others[:min(len(others), maxFailedKeys-1)], 0, failure{key, now})
}

// FailedKeys returns some keys whose calls have failed in the last minute without an answer of the
// actor. The cause may have ended, or may be the caller's own, such as a short deadline.
func (m *Measures) FailedKeys() (keys []protocol.Key) {
	m.failures.mu.Lock()
	defer m.failures.mu.Unlock()
	for _, x := range m.failures.list {
		if time.Since(x.at) < failedKeyTTL {
			keys = append(keys, x.key)
		}
	}
	return keys
}

// Refuse records a call that a server has refused for overload before it has read the call's key.
func (m *Measures) Refuse(typ, name, why string) {
	m.End(typ, name, m.Begin(), &rpc.Error{Class: rpc.ErrOverloaded, Text: why})
}

// Overload returns why a call was refused for overload in the last seconds, or "" if none was.
func (m *Measures) Overload() string {
	m.failures.mu.Lock()
	last, at := m.failures.overload, m.failures.overloadAt
	m.failures.mu.Unlock()
	switch {
	case time.Since(at) >= overloadTTL:
		return ""
	case last.Key == "":
		return last.Text
	}
	return last.Error()
}

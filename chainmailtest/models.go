package chainmailtest

// Counter returns the model of a counter. A message is the number to add, or 0 to read. The reply
// is the resulting value.
func Counter() Model[int64, int64, int64] {
	return Model[int64, int64, int64]{
		Step:  func(sum, add int64) (int64, int64) { return sum + add, sum + add },
		Reads: func(add int64) bool { return add == 0 },
	}
}

// RegisterOp is a read or a write of the register that the model Register specifies.
type RegisterOp[V any] struct {
	Writes bool
	Value  V
}

// Write returns the message that sets the value to v in the model Register.
func Write[V any](v V) RegisterOp[V] { return RegisterOp[V]{true, v} }

// Read returns the message that reads the value in the model Register.
func Read[V any]() RegisterOp[V] { return RegisterOp[V]{} }

// Register returns the model of a read/write register. The reply to Write is the written value.
// The reply to Read is the last written value, or the zero value.
func Register[V any]() Model[V, RegisterOp[V], V] {
	return Model[V, RegisterOp[V], V]{
		Step: func(v V, op RegisterOp[V]) (V, V) {
			if op.Writes {
				v = op.Value
			}
			return v, v
		},
		Reads: func(op RegisterOp[V]) bool { return !op.Writes },
	}
}

// Keyed is a message together with the key of the actor that it is addressed to. See ByKey.
type Keyed[I any] struct {
	Key string
	In  I
}

// At addresses a message to the actor with the given key, for a model made by ByKey.
func At[I any](key string, in I) Keyed[I] { return Keyed[I]{key, in} }

// ByKey returns the model of many independent actors that each follow the model m. Each key is
// checked separately, which is much faster than checking one long history.
func ByKey[S, I, O any](m Model[S, I, O]) Model[S, Keyed[I], O] {
	out := Model[S, Keyed[I], O]{
		Step: func(s S, in Keyed[I]) (S, O) { return m.Step(s, in.In) },
		Key:  func(in Keyed[I]) string { return in.Key },
	}
	if m.Reads != nil {
		out.Reads = func(in Keyed[I]) bool { return m.Reads(in.In) }
	}
	return out
}

// KeyValue returns the model of a key-value store with the messages Put and Get. The reply to Put
// is the written value. The reply to Get is the value, or "" if there is none. Putting "" deletes
// the value.
func KeyValue() Model[string, Keyed[RegisterOp[string]], string] { return ByKey(Register[string]()) }

// Put returns the message that sets the value of a key in the model KeyValue.
func Put(key, value string) Keyed[RegisterOp[string]] { return At(key, Write(value)) }

// Get returns the message that reads the value of a key in the model KeyValue.
func Get(key string) Keyed[RegisterOp[string]] { return At(key, Read[string]()) }

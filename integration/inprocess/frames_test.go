package inprocess

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"chainmail"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/binenc"
	"chainmail/internal/msgpack"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

// A request for a key of another shard is dropped. One Core would start to read the key, and another
// would get it.
func TestRequestForWrongShard(t *testing.T) {
	t.Parallel()
	log, dropped := warned(t, "dropped a message")
	n := loopbackCluster(t, 1, func(c *chainmail.Config) { c.Logger = log })[0]
	probe := &protocol.Probe{Op: 1, Key: protocol.Key{Type: "kv", Name: "k"}}
	if protocol.ShardOf(probe.Key, protocol.Shards) == 0 {
		t.Fatalf("%s is in the shard that the message names", probe.Key)
	}
	sendAs(t, n, n.ID(), n.ID(), probe)
	select {
	case <-dropped:
	case <-waitContext(t).Done():
		t.Error("the message was not dropped")
	}
}

// No request of a member or of a client ends the process. The requests have the right fields, with
// extreme values. Much of their work runs in the Cores, where a panic is not recovered.
func TestExtremeRequests(t *testing.T) {
	t.Parallel()
	n := loopbackCluster(t, 1, func(c *chainmail.Config) {
		c.DataDir = t.TempDir()
		c.Store = chainmail.StorePebble
	})[0]
	for i := range 50 {
		must(n.KV().Put(waitContext(t), fmt.Sprint("k", i), []byte("v")))
	}
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	peer, client := connectAs(t, n, n.ID()), clientTransport(t)
	wasAnswered := map[string]bool{}
	send := func(what string, from *transport.Transport, kind uint8, payload []byte) {
		_, _, err := from.Request(t.Context(), n.Addr(), kind, payload)
		wasAnswered[what] = wasAnswered[what] || err == nil
	}
	for range testenv.ByTier(50, 200, testenv.Size(2000, 20_000)) {
		for kind, query := range extremeQueries(r) {
			send(fmt.Sprintf("request %#x", kind), peer, kind, msgpack.Marshal(query))
		}
		for _, x := range []struct{ method, format string }{
			{"get", ""}, {"put", "t"}, {"cas", "tt"}, {protocol.WatchMethod, "t"}, {protocol.ChangesMethod, "tnn"},
			{protocol.ListMethod, "tttnbn"}, {protocol.FindMethodPrefix + "x", "tttnbn"},
		} {
			a := &protocol.Ask{ID: extremeNumber(r), Deadline: protocol.Time(time.Millisecond)}
			a.Key = protocol.Key{Type: "kv", Name: extremeText(r)}
			a.Method = x.method
			a.Body = extremeFields(r, x.format)
			a.RequestID = extremeText(r)
			a.AckedSeq = extremeNumber(r)
			a.Tried = time.Duration(extremeNumber(r))
			a.TTL = time.Duration(extremeNumber(r) * uint64(r.IntN(2)))
			if r.IntN(4) == 0 {
				a.IdempotencyKey = extremeText(r)
				a.MessageType = extremeNumber(r)
			}
			m := protocol.Message{Sent: protocol.Time(extremeNumber(r)), Body: a}
			send(x.method, client, calls.KindCall, wire.Append(calls.AppendToken(nil, ""), []protocol.Message{m}, 0))
		}
	}
	for what, ok := range wasAnswered {
		if !ok {
			t.Errorf("%s was never answered, so its format has changed", what)
		}
	}
	must(n.KV().Put(waitContext(t), "last", nil))
}

// extremeQueries returns a query for each kind of request that reaches the Cores.
func extremeQueries(r *rand.Rand) map[uint8]any {
	type fields = map[string]any
	small := func() int { return r.IntN(1+r.IntN(10)) - r.IntN(20)/19 }
	count := func() int64 { return int64(extremeNumber(r)) }
	key := func() protocol.Key { return protocol.Key{Type: extremeText(r), Name: extremeText(r)} }
	types, position := []string{extremeText(r)}, protocol.Position{At: extremeNumber(r), Key: key()}
	return map[uint8]any{
		0x51: key(),
		0x58: fields{"Type": extremeText(r), "Prefix": extremeText(r), "After": extremeText(r), "Before": extremeText(r),
			"Mark": extremeText(r), "Limit": count(), "MaxBytes": count(), "Index": small(), "Direction": small(), "IsBackup": small() > 0},
		0x59: fields{"Key": key(), "IsBackup": small() > 0, "Stamp": extremeText(r), "From": count()},
		0x5a: fields{"Types": types, "First": extremeNumber(r), "MaxCopies": count(), "MaxBytes": count()},
		0x5b: fields{"Types": types, "Ranges": []fields{{"Shard": small(), "From": position, "To": extremeNumber(r)}}},
	}
}

// extremeFields encodes a field for each letter of format: a text, a number, or a small byte.
func extremeFields(r *rand.Rand, format string) (b []byte) {
	for _, field := range format {
		switch field {
		case 't':
			b = binenc.Append(b, extremeText(r))
		case 'n':
			b = binenc.AppendNumber(b, extremeNumber(r))
		case 'b':
			b = append(b, byte(r.IntN(1+r.IntN(10))))
		}
	}
	return b
}

func extremeNumber(r *rand.Rand) uint64 {
	return []uint64{0, 1, 3, 1 << 32, math.MaxInt64, 1 << 63, math.MaxUint64, r.Uint64()}[r.IntN(8)]
}

func extremeText(r *rand.Rand) string {
	return []string{"", "", "kv", "kv", "k", "k1", "\x00", "\xff", "a\x00b", protocol.MarkType}[r.IntN(10)]
}

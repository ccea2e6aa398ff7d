package scan

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/msgpack"
	"chainmail/internal/snapshot"
)

var someSums = []groupSum{
	{Bucket: 3, copies: 1, Group: core.NoGroup, Sum: protocol.Sum{1, 2}},
	{Bucket: snapshot.BucketAt(math.MaxUint64, protocol.Shards-1), copies: 200, Group: 1, Sum: protocol.Sum{3, 4}},
}

func TestSumsKeepTheirFormats(t *testing.T) {
	if got, want := fmt.Sprintf("%x", msgpack.Marshal(someSums[0])), "9303ff920102"; got != want {
		t.Errorf("got %s in MessagePack, want %s", got, want)
	}
	packed := packSums(someSums)
	const want = "030001" + "00000000000000010000000000000002" + "fcff0f02c801" + "00000000000000030000000000000004"
	if got := fmt.Sprintf("%x", packed); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, ok := unpackSums(packed); !ok || !slices.Equal(got, someSums) {
		t.Errorf("got %v, %t, want %v", got, ok, someSums)
	}
}

func TestBadSumsAreRefused(t *testing.T) {
	packed := packSums(someSums)
	for n := 1; n < len(packed); n++ {
		if _, ok := unpackSums(packed[:n]); ok != (n == minPackedSumBytes) {
			t.Errorf("the first %d bytes: got %t, want %t", n, ok, !ok)
		}
	}
	if _, ok := unpackSums(slices.Concat(packed, packed)); ok {
		t.Error("got sums beyond the last bucket, want none")
	}
	if _, err := (&sumsAnswer{Packed: packed}).sortedSums(1); err == nil {
		t.Error("got the sum of group 1 for one type, want an error")
	}
}

func FuzzUnpackSums(f *testing.F) {
	f.Add(packSums(someSums))
	f.Fuzz(func(t *testing.T, b []byte) {
		sums, _ := unpackSums(b)
		if again, ok := unpackSums(packSums(sums)); !ok || !slices.Equal(again, sums) {
			t.Errorf("got %v, %t, want %v", again, ok, sums)
		}
	})
}

// The core applies a limit to each group. An answer must keep it for all together, to fit the transport.
func TestMergedSumsEndAtTheLimit(t *testing.T) {
	var shards [protocol.Shards][]core.BucketSum
	for group := range 2 {
		for b := range snapshot.Bucket(4 * protocol.Shards) {
			shards[b.Shard()] = append(shards[b.Shard()], core.BucketSum{First: b.Tokens().First, Group: group, Copies: 1})
		}
	}
	for _, x := range []struct {
		limit          int
		read, wantLast snapshot.Bucket
	}{{0, 31, 7}, {17, 31, 15}, {100, 23, 23}, {100, 31, 31}} {
		sums, last := mergeShards(shards, x.read.Tokens().Last, x.limit)
		if len(sums) != 2*int(x.wantLast+1) || last != x.wantLast.Tokens().Last {
			t.Errorf("%+v: got %d sums up to token %x", x, len(sums), uint64(last))
		}
		for i, sum := range sums {
			if want := snapshot.Bucket(i / 2); sum.Bucket != want {
				t.Errorf("%+v: got bucket %d at %d, want %d", x, sum.Bucket, i, want)
			}
		}
	}
}

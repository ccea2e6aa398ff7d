package storetest

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// Bench measures writing batches of 64 keys, with a page of 100 bytes each.
func Bench(b *testing.B, open Open) {
	s, _ := open.Must(b)
	data, held, round := string(make([]byte, 100)), Model{}, 0
	for b.Loop() {
		round++
		var puts []protocol.Put
		for i := range 64 {
			puts = append(puts, held.Put(Copy(fmt.Sprint((round*17+i)%5000), data, uint64(round))))
		}
		apply(b, s, puts...)
	}
	b.ReportMetric(64*float64(b.N)/b.Elapsed().Seconds(), "puts/s")
}

package main

import (
	"bytes"
	"io"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

func TestDelayedCopyCarriesOneWindowInEachRoundTrip(t *testing.T) {
	const roundTrip = 30 * time.Millisecond
	for size, want := range map[int]time.Duration{
		1: roundTrip / 2, tcpWindowBytes: roundTrip / 2, 2*tcpWindowBytes + 1: 5 * roundTrip / 2,
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			r, w := io.Pipe()
			go copyDelayed(w, bytes.NewReader(make([]byte, size)), roundTrip)
			began := time.Now()
			_, err := io.CopyN(io.Discard, r, int64(size))
			if got := time.Since(began); err != nil || got != want {
				t.Errorf("%d bytes: got %s and error %v, want %s", size, got, err, want)
			}
			io.Copy(io.Discard, r)
		})
	}
}

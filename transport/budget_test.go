package transport

import (
	"sync/atomic"
	"testing"
)

func TestClientsShareOneBudget(t *testing.T) {
	const size, maximum = 1 << 20, 16 << 20
	var shared atomic.Int64
	clients := make([]byteBudget, 100)
	for i := range clients {
		clients[i].shared = &shared
		for clients[i].tryAdd(size, maximum) {
		}
	}
	if got := shared.Load(); got > 2*maximum || clients[0].own != maximum || clients[2].own == 0 {
		t.Errorf("got %d bytes, %d of the first client and %d of the third", got, clients[0].own, clients[2].own)
	}
	if !clients[99].tryAdd(maxBatchBytes, maximum) {
		t.Error("the last client cannot send a small message")
	}
	for i := range clients {
		clients[i].unshare()
		clients[i].release(clients[i].own)
	}
	if got := shared.Load(); got != 0 {
		t.Errorf("got %d bytes after all connections have ended, want 0", got)
	}
}

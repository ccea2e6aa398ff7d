package inprocess

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// useMemory makes a member measure a memory usage of used MiB, with a limit of 100 MiB.
func useMemory(member int, used *atomic.Uint64) func(int, *chainmail.Config) {
	return func(i int, c *chainmail.Config) {
		if i == member {
			machine.Of(c).Memory = mebibytes{used}
		}
	}
}

type mebibytes struct{ used *atomic.Uint64 }

func (m mebibytes) Usage() (used, limit uint64) { return m.used.Load() << 20, 100 << 20 }

// A member with too little memory copies no keys of the ranges that it gains until it has more.
func TestNoMemoryToFill(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const enough, scarce, wait = 50, 97, 10 * time.Second
		var used atomic.Uint64
		used.Store(enough)
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Config: useMemory(1, &used)})
		for i := range 20 {
			if _, err := c.Node(0).KV().Put(t.Context(), fmt.Sprint(i), []byte("v")); err != nil {
				t.Fatal(err)
			}
		}
		used.Store(scarce)
		time.Sleep(2 * time.Second)
		began := time.Now()
		time.AfterFunc(wait, func() { used.Store(enough) })
		c.Remove(3) // the others then need copies of all keys
		if took := time.Since(began); took < wait {
			t.Errorf("the copies were made after %s, without memory for them", took)
		}
	})
}

// A member with little memory left refuses callers, here and on other members, and tells them what
// to do. It still stores what the owners of other keys send, and deletes values.
func TestLittleMemory(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const enough, low = 50, 92
		var used atomic.Uint64
		used.Store(enough)
		c := chainmailtest.New(t, chainmailtest.Options{Config: useMemory(0, &used)})
		owned := map[bool]string{} // a key of the member with little memory, and one of another member
		for _, k := range strings.Split("abcdefghijklmnopqrstuvwxyz", "") {
			if o := c.Owner("kv", k); o < 2 {
				owned[o == 0] = k
			}
		}
		full, other := c.Node(0), c.Node(1)
		put := func(n *chainmail.Node, own bool) error {
			_, err := n.KV().Put(t.Context(), owned[own], []byte("v"))
			return err
		}
		if err := errors.Join(put(full, true), put(other, false)); err != nil {
			t.Fatal(err)
		}
		used.Store(low)
		time.Sleep(2 * time.Second)
		for what, err := range map[string]error{"at the member": put(full, false), "at another member": put(other, true)} {
			if !errors.Is(err, rpc.ErrOverloaded) || !strings.Contains(err.Error(), "92 MiB of the memory limit of 100 MiB") ||
				!strings.Contains(err.Error(), "add members") {
				t.Errorf("a call %s: %v", what, err)
			}
		}
		if err := full.Tell(t.Context(), rpc.Request{Type: "kv", Key: owned[true], Method: "put"}); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("a message without an answer: %v", err)
		}
		c.Pause(2) // now each write needs the member with little memory
		if err := put(other, false); err != nil {
			t.Errorf("a write of another member: %v", err)
		}
		c.Resume(2)
		if _, err := full.KV().Delete(t.Context(), owned[true]); err != nil {
			t.Errorf("a delete: %v", err)
		}
		if l := gauge(t, full, "chainmail_memory_saving"); l != 1 || gauge(t, full, "chainmail_memory_used_ratio") != 0.92 {
			t.Errorf("the metric shows level %v", l)
		}
		why := ""
		for _, x := range full.Admin().Ready(t.Context()) {
			if x.Name == "memory" {
				why = x.Why
			}
		}
		if !strings.Contains(why, "refuses new calls") {
			t.Errorf("the status says %q", why)
		}
		used.Store(enough)
		time.Sleep(2 * time.Second)
		if err := errors.Join(put(full, true), put(other, true)); err != nil {
			t.Errorf("with memory again: %v", err)
		}
		events, _ := full.Admin().Events(0)
		text := ""
		for _, e := range events {
			text += e.Text + "\n"
		}
		if !strings.Contains(text, "refuses new calls") || !strings.Contains(text, "enough memory again") {
			t.Errorf("events:\n%s", text)
		}
	})
}

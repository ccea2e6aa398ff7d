package coordinator

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/upgrade"
)

// TestStrangersOnlyJoin lets a member that never joined send every command, and every request about
// another member, to each member directly and through each other member. None may have an effect.
// Then the member registers.
func TestStrangersOnlyJoin(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		h := c.net.host("stranger.test:1")
		h.serve(c.leader().Coordinator) // somebody answers there
		t.Cleanup(func() { h.Close() })
		before := c.leaderPlacement().Revision
		encode := func(cmd membership.Command) []byte {
			b, err := command.Encode(cmd)
			if err != nil {
				t.Fatal(err)
			}
			return msgpack.Marshal(b)
		}
		refused := func(what string, kind uint8, payload []byte) {
			t.Helper()
			for _, m := range c.members {
				_, direct := h.Request(c.ctx, addrOf(m.id), kind, payload)
				_, passed := h.Request(c.ctx, addrOf(m.id), RequestRelay.Kind, msgpack.Marshal(RelayedRequest{kind, payload}))
				if !errors.Is(direct, ErrUnlisted) || !errors.Is(passed, ErrUnlisted) {
					t.Errorf("%s to %s: %v; passed on: %v", what, m.id, direct, passed)
				}
			}
		}
		own := &membership.Register{Member: membership.Member{ID: "stranger",
			Incarnation: 7, Address: "stranger.test:1", Weight: 1, Supports: upgrade.Supported()}}
		for i := range reflect.TypeFor[membership.Command]().NumField() {
			cmd := membership.Command{Register: own}
			f := reflect.ValueOf(&cmd).Elem().Field(i)
			switch name := reflect.TypeFor[membership.Command]().Field(i).Name; {
			case name == "Format" || name == "At" || name == "Seen":
				continue
			case name == "Register":
				cmd.Register = &membership.Register{Member: membership.Member{ID: "a",
					Incarnation: 7, Address: "stranger.test:1", Weight: 1}}
			case f.Kind() == reflect.Slice:
				f.Set(reflect.MakeSlice(f.Type(), 1, 1))
			default:
				f.Set(reflect.New(f.Type().Elem()))
			}
			refused("a command with "+reflect.TypeFor[membership.Command]().Field(i).Name, RequestPropose.Kind, encode(cmd))
		}
		for kind, q := range map[uint8]any{
			RequestJoin.Kind: joinRequest{idRequest{ID: "a", Address: "stranger.test:1"}, "default", ""},
			RequestID.Kind:   idRequest{ID: "a"}, RequestVerdict.Kind: membership.Process{ID: "a"}} {
			b := msgpack.Marshal(q)
			refused("a request in the name of a", kind, b)
		}
		join := msgpack.Marshal(joinRequest{idRequest{ID: "b", Address: addrOf("a")}, "default", ""})
		if _, err := c.leader().HandleRequest(c.ctx, "a", RequestJoin.Kind, join); err == nil ||
			!strings.Contains(err.Error(), "only from a member about itself") {
			t.Errorf("a member joins as another one: %v", err)
		}
		if p := c.leaderPlacement(); p.Revision != before {
			t.Errorf("the placement went from revision %d to %d", before, p.Revision)
		}
		if _, err := h.Request(c.ctx, addrOf(c.leader().id), RequestPropose.Kind, encode(membership.Command{Register: own})); err != nil {
			t.Errorf("it cannot register: %v", err)
		}
		if _, listed := c.leaderPlacement().Member("stranger"); !listed {
			t.Error("it has registered and is not listed")
		}
	})
}

// TestAddressesAreNotTaken lets a process ask to join and register with addresses at which it does
// not answer. One of them belongs to a member that is about to join, which this would keep out.
func TestAddressesAreNotTaken(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		h := c.net.host("stranger.test:1")
		t.Cleanup(func() { h.Close() })
		c.start("x", nil)
		for _, addr := range []string{addrOf("x"), "nowhere.test:1"} {
			join := msgpack.Marshal(joinRequest{idRequest{ID: "stranger",
				Address: addr, Process: "p", Empty: true}, c.leader().cfg.ClusterName, ""})
			m := membership.Member{ID: "stranger", Incarnation: 7, Address: addr, Weight: 1, Supports: upgrade.Supported()}
			register, err := command.Encode(membership.Command{Register: &membership.Register{Member: m}})
			if err != nil {
				t.Fatal(err)
			}
			for kind, q := range map[uint8][]byte{RequestJoin.Kind: join, RequestPropose.Kind: msgpack.Marshal(register)} {
				if _, err := h.Request(c.ctx, addrOf(c.leader().id), kind, q); !errors.Is(err, ErrNotFound) ||
					!strings.Contains(err.Error(), "member stranger") {
					t.Errorf("request of kind %#x with address %s: %v", kind, addr, err)
				}
			}
		}
		if err := c.members["x"].Join(c.ctx, addrs("a", "b", "c")); err != nil {
			t.Fatal(err)
		}
		c.eventually("x is listed", func() bool { _, listed := c.leaderPlacement().Member("x"); return listed })
	})
}

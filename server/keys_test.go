package server

import (
	"strings"
	"testing"
)

// Any text that can be an argument works as a key in every command that takes one.
func TestNastyKeys(t *testing.T) {
	command := dev(t)
	cluster := func(want string, args ...string) {
		t.Helper()
		if code, out, msgs := command(args...); code != exitOK || !strings.Contains(out, want) {
			t.Errorf("%q: code %d, %q, %s", args, code, out, msgs)
		}
	}
	keys := []string{"/", "//", "a//b", ".", "..", "a/../b", "%2F", "?", "a?b=c", "#", " ", "ключ", "-x", "--help", "a,b", `"`}
	for _, key := range keys {
		cluster("@dev", "kv", "put", "--", key, "value of "+key)
		cluster("value of "+key, "kv", "get", "--", key)
		cluster("value", "actors", "ask", "--", "kv", key, "get")
		cluster("owner dev", "actors", "show", "--", "kv", key)
		cluster("dev", "ring", "locate", "--", "kv", key)
		cluster("3", "counter", "add", "--", key, "3")
		cluster("3", "counter", "get", "--", key)
		cluster(key, "actors", "list", "kv", "--prefix="+key)
		cluster("true", "kv", "delete", "--", key)
	}
}

package protocol

import "testing"

func TestClientsMaySendOnlyWatchesAndScans(t *testing.T) {
	permissions := map[string]string{"@watch": "watch", "@list": "watch", "@changes": "watch", "@find:age": "find:age",
		"@log": "watch", "@log.segment": "watch"}
	names := []string{"", "@", "@find", "@find:age", "@msg.unknown", "@do", "watch"}
	for name := range internalMethods {
		names = append(names, name)
	}
	for _, name := range names {
		want, wantOpen := permissions[name]
		if m := MethodOf(name); m.IsOpenToClients != wantOpen || m.PublicName != want {
			t.Errorf("%q: got open %t as %q, want %t as %q", name, m.IsOpenToClients, m.PublicName, wantOpen, want)
		}
	}
}

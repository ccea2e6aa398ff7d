package host_test

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
)

// Files of earlier releases have no checksums.
func TestImportChecksStoredEntryWithAndWithoutChecksum(t *testing.T) {
	type state struct {
		Posts actor.Log[struct{ Text string }]
	}
	l, err := host.TypeOf(actor.NewType("typ", actor.Options[state]{})).PortableLog("Posts")
	if err != nil {
		t.Fatal(err)
	}
	value, _ := actor.CBOR.Marshal(map[string]string{"Text": "hello", "By": "Ada"})
	exported, err := l.Export(logs.Entry{Value: value})
	if err != nil || exported.Checksum == 0 {
		t.Fatalf("got %+v, %v, want an entry with a checksum", exported, err)
	}
	for _, checksum := range []uint32{exported.Checksum, 0} {
		for want, change := range map[string]func(*host.PortableEntry){
			"<nil>":          func(*host.PortableEntry) {},
			"it was changed": func(e *host.PortableEntry) { e.Value = []byte(`{"Text":"bye"}`) },
			"cannot decode":  func(e *host.PortableEntry) { e.Stored = e.Stored[:3] },
		} {
			entry := exported
			entry.Checksum = checksum
			change(&entry)
			if _, err := l.BatchOf("", &entry, 1); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("checksum %d: got %v, want %s", checksum, err, want)
			}
		}
	}
}

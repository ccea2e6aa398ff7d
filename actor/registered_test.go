package actor_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/internal/actors/host"
	"chainmail/topic"
	"chainmail/workflow"
)

type everyValue struct {
	Int     int
	Small   *uint8
	Time    time.Time
	Bytes   []byte
	List    []struct{ Price float64 }
	Map     map[string]bool
	Address netip.Addr
}

// libraryValues has the types whose declarations have changed between versions of Go.
type libraryValues struct {
	Number   json.Number
	Optional *json.Number
	ByNumber map[json.Number]int
	Raw      json.RawMessage
}

type everyField struct {
	Value everyValue `page:"value"`
	Group struct {
		Blob actor.Blob
		List actor.List[int]
	}
	ByInt    actor.Map[int, string]
	ByUint   actor.Map[uint, string]
	ByString actor.Map[string, string]
}

// Members compare these lines with those of other versions, in the Raft log and in stored outcomes.
// testdata/registered.txt has what 0.1.0 registers with Go 1.26. Later versions may only add to it.
func TestTypesRegisterWhatTheReleasesDid(t *testing.T) {
	types := []actor.Registered{
		lock.Type, queue.Type, cron.Type, topic.New[int]("topic", topic.Options{}), workflow.NewLimit("limit", 1),
		workflow.New("workflow", func(workflow.Context, int) (string, error) { return "", nil }, workflow.Options{
			Signals: []workflow.AnySignal{workflow.NewSignal[int]("signal"), workflow.NewUpdate[int, bool]("update")},
		}),
	}
	for name, c := range map[string]actor.Codec{"cbor": actor.CBOR, "json": actor.JSON} {
		typ := actor.NewType(name, actor.Options[everyField]{Codec: c})
		actor.Handle(typ, "set", func(context.Context, *everyField, everyValue) ([]string, error) { return nil, nil })
		library := actor.NewType(name+"-library", actor.Options[libraryValues]{Codec: c})
		actor.Handle(library, "set", func(context.Context, *libraryValues, libraryValues) (json.Number, error) { return "", nil })
		types = append(types, typ, library)
	}
	got := registeredLines(t, types)
	want, err := os.ReadFile("testdata/registered.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(want)) {
		if !slices.Contains(got, line) {
			t.Errorf("no longer registered: %s", line)
		}
	}
}

func registeredLines(t *testing.T, types []actor.Registered) (lines []string) {
	definitions, err := host.TypesOf(types)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range host.Describe(definitions) {
		for _, f := range d.Fields {
			lines = append(lines, fmt.Sprintf("%s|%s|%s|%s\n", d.Name, f.Of, f.Path, f.Kind))
		}
	}
	for _, d := range definitions {
		for _, m := range d.Methods() {
			lines = append(lines, fmt.Sprintf("%s|%s|%016x\n", d.Name, m.Name, m.Call("", nil).MessageType))
		}
	}
	return lines
}

package server

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/api"
	"chainmail/topic"
)

func TestTopicAndIndexCommands(t *testing.T) {
	type person struct{ Age int }
	people := actor.NewType("person", actor.Options[person]{})
	actor.Handle(people, "set", func(_ context.Context, p *person, age int) (int, error) { p.Age = age; return age, nil })
	actor.Unique(people, "age", func(p *person) []int { return []int{p.Age} })
	births, feed := topic.New[int]("births", topic.Options{Partitions: 1}), topic.NewFeed("people", people, topic.Options{Partitions: 1})
	topic.Handle(births, people, func(_ context.Context, _ *person, e topic.Event[int]) error {
		if e.Value == 13 {
			return errors.New("bad luck")
		}
		return nil
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{people, births, feed}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	limited := api.HashToken("limited")
	s := api.NewServer(n, api.Options{Grants: api.Grants{{Token: api.HashToken("operator"), Right: api.Operate},
		{Token: limited, Permission: api.Permission{Type: "births", Method: "read"}},
		{Token: limited, Permission: api.Permission{Type: "person", Method: "find:age"}}}})
	defer s.Close()
	web := httptest.NewServer(s)
	defer web.Close()
	file := t.TempDir() + "/people.snap"
	for _, x := range []struct {
		command string
		code    int
		says    string
	}{
		{"actors ask person ada set 36", exitOK, ""},
		{"actors ask person bob set 7", exitOK, ""},
		{"actors ask person cy set 7", exitConflict, "unique index age"},
		{"index find person age 36 --token limited", exitOK, `ada  {"Age":36}`},
		{"index find person age --limit 1", exitOK, "more hits"},
		{"index find person age --limit 1 --backward", exitOK, `ada  {"Age":36}`},
		{"index find person age --from 8 --count", exitOK, "1\n"},
		{"index find person age --to 36 --count", exitOK, "2\n"},
		{"index find person age 7x", exitFailed, "has the type int"},
		{"index find person height 7", exitFailed, `with an index "height"`},
		{"index drop person age --yes", exitFailed, "all running members have"},
		{"index drop person age --yes --token limited", exitFailed, "forbidden"},
		{"index status", exitOK, "ready"},
		{"snapshot save " + file, exitOK, ""},
		{"actors ask person bob set 8", exitOK, ""},
		{"snapshot restore --overwrite --yes " + file + " person", exitOK, "two keys may share a value"},
		{"topic read people --limit 2 --format ndjson", exitOK, `"state":{"Age":7}`},
		{"topic publish people k 1", exitFailed, "is a change feed"},
		{"topic publish births k 13 --idempotency-key a", exitOK, ""},
		{"topic publish births k 13 --idempotency-key a", exitOK, ""},
		{"topic publish births k 14", exitOK, ""},
		{`topic publish births k "x"`, exitFailed, "does not fit; write integer"},
		{"topic publish births k 1 --token limited", exitFailed, "forbidden"},
		{"topic read people --token limited", exitFailed, "forbidden"},
		{"topic read births --from 0:1 --limit 1 --token limited", exitOK, "k  14"},
		{"topic read births --backward", exitOK, "0:0"},
		{"topic read births --from 0:3", exitFailed, "beyond the end"},
		{"topic read births --from 9:0", exitFailed, "has the partitions 0 to 0"},
		{"topic read births --from 17", exitFailed, "is not PARTITION:OFFSET"},
		{"topic read person", exitFailed, `no topic "person"`},
		{"topic subscribe births kv k", exitFailed, "topic.Handle"},
		{"topic subscribe births person ada", exitOK, ""},
		{"topic list", exitOK, "person ada  2"},
		{"topic subscribe births person ada --at 0:2", exitOK, ""},
		{"topic show births", exitOK, "person ada  2"},
		{"topic subscribe births person bob --at 0:9", exitFailed, "beyond the end"},
		{"topic unsubscribe births person bob", exitFailed, "no subscriber"},
		{"topic subscribe births person bob --at end", exitOK, ""},
		{"topic show births", exitOK, "person bob  2"},
		{"topic unsubscribe births person ada", exitOK, ""},
	} {
		var out strings.Builder
		args := append([]string{"--http-addr", web.URL, "--token", "operator"}, strings.Fields(x.command)...)
		code := run(t.Context(), args, nil, &out, &out)
		if code != x.code || !strings.Contains(out.String(), x.says) {
			t.Errorf("%s: got exit code %d and %.500s, want %d and %s", x.command, code, &out, x.code, x.says)
		}
	}
}

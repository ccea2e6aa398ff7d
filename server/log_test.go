package server

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type chatRoom struct {
	Posts  actor.Log[string]
	Visits actor.Log[int]
	Hidden actor.Log[int] `json:"-"`
}

// serveChatRooms returns two servers of one member, and the function that appends to the key a//b.
func serveChatRooms(t *testing.T) (first *api.Server, addrs []string, say func(texts ...string)) {
	rooms := actor.NewType("room", actor.Options[chatRoom]{})
	method := actor.Handle(rooms, "say", func(ctx context.Context, r *chatRoom, text string) (uint64, error) {
		if text == "redact" {
			return 0, r.Posts.Redact(0)
		}
		return r.Posts.Append(ctx, text[:1], text)
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{rooms}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	grants := api.Grants{{Token: api.HashToken("operator"), Right: api.Operate},
		{Token: api.HashToken("watcher"), Permission: api.Permission{Type: "room", Method: "watch"}},
		{Token: api.HashToken("speaker"), Permission: api.Permission{Type: "room", Method: "say"}}}
	first = api.NewServer(n, api.Options{Grants: grants})
	for _, s := range []*api.Server{first, api.NewServer(n, api.Options{Grants: grants})} {
		web := httptest.NewServer(s)
		t.Cleanup(func() { s.Close(); web.Close() })
		addrs = append(addrs, web.URL)
	}
	return first, addrs, func(texts ...string) {
		for _, text := range texts {
			testenv.Eventually(t, "the log takes an entry", func() bool { // large ones wait for their segment
				_, err := method.Ask(t.Context(), n, "a//b", text)
				return !errors.Is(err, rpc.ErrOverloaded)
			})
		}
	}
}

func TestLogCommand(t *testing.T) {
	_, addrs, say := serveChatRooms(t)
	large := strings.Repeat("x", 600<<10) // two end a page
	say("gone", "\x1b[2J\u009b\U000e0001", "c"+large, "d"+large, "e", "redact")
	command := func(args string) (code int, out string) {
		var b strings.Builder
		all := append([]string{"--http-addr", addrs[0], "--token", "watcher", "actors"}, strings.Fields(args)...)
		code = run(t.Context(), all, nil, &b, &b)
		return code, regexp.MustCompile(`  \S+Z  |x{99,}`).ReplaceAllString(b.String(), " ")
	}
	const posts, foreign = "log room a//b --field Posts ", "0000000000000001-0000000000000000"
	_, out := command(posts + "--limit 4")
	cursor := regexp.MustCompile(`cursor (\S+),`).FindStringSubmatch(out)[1]
	for _, x := range []struct {
		args string
		code int
		want string // a regular expression
	}{
		{posts, exitOK, `^0 \(redacted\)\n1 \\x1b  "\\u001b\[2J\\u009b\\U000e0001"\n2 c  "c "\n3 d  "d "\n4 e  "e"\nthe last`},
		{posts + "--limit 2 --format ndjson", exitOK, `"value":null,"redacted":true}\n.*"\\u001b\[2J\\u009b\\udb40\\udc01"}\n$`},
		{posts + "--backward", exitOK, `^4 .*\n3 .*\n2 .*\n1 .*\n0 .*\nthe last`},
		{posts + "--before=", exitOK, `^4 .*\n3 .*\n2 .*\n1 .*\n0 .*\nthe last`},
		{posts + "--last 3", exitOK, `^2 .*\n3 .*\n4 .*\nthe last`},
		{posts + "--last 0", exitOK, `^$`},
		{posts + "--after " + cursor, exitOK, `^4 .*\nthe last`},
		{posts + "--limit 1 --before " + cursor, exitOK, `^2 .*\nthe last`},
		{posts + "--follow --limit 1 --after " + cursor, exitOK, `^4 .*\nthe last`},
		{posts + "--after " + foreign, exitFailed, "read the log again"},
		{posts + "--follow --after " + foreign, exitFailed, "read the log again"},
		{posts + "--follow --after 17", exitFailed, "is not a cursor"},
		{posts + "--follow --backward", exitUsage, "cannot be combined"},
		{posts + "--token speaker", exitFailed, "forbidden"},
		{posts + "--token speaker --follow", exitFailed, "forbidden"},
		{"log room a/b --field Posts", exitOK, `^$`},
		{"log room a//b", exitFailed, `has the logs \["Posts" "Visits"\]`},
		{"log room a//b --field Hidden", exitFailed, `has the logs \["Posts" "Visits"\]`},
		{"log kv k --token operator --follow", exitFailed, "has no log"},
		{"log rom k --token operator", exitFailed, "is unknown"},
		{"get room a//b", exitOK, "log of 5 entries"},
	} {
		if code, out := command(x.args); code != x.code || !regexp.MustCompile(x.want).MatchString(out) {
			t.Errorf("%s: got exit code %d and\n%.500s\nwant %d and %s", x.args, code, out, x.code, x.want)
		}
	}
}

func TestLogCommandResumesAtAnotherMember(t *testing.T) {
	first, addrs, say := serveChatRooms(t)
	say("a", "b")
	printed, stdout := io.Pipe()
	defer printed.Close()
	go func() {
		defer stdout.Close()
		run(t.Context(), strings.Fields("actors log room a//b --field Posts --follow --last 1 --limit 4 --format ndjson "+
			"--token watcher --http-addr "+strings.Join(addrs, ",")), nil, stdout, io.Discard)
	}()
	got := ""
	for lines := bufio.NewScanner(printed); lines.Scan(); {
		var e api.LogEntry
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			t.Fatal(err)
		}
		got += e.Key
		if got == "b" {
			first.Close()
			say("c", "d", "e")
		}
	}
	if got != "bcde" {
		t.Errorf("got the entries %q, want bcde", got)
	}
}

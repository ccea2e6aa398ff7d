package server

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
)

func TestIndexDropEndsEnforcement(t *testing.T) {
	type person struct{ Age int }
	newPeople := func() *actor.Type[person] {
		people := actor.NewType("person", actor.Options[person]{})
		actor.Handle(people, "set", func(_ context.Context, p *person, age int) (int, error) {
			p.Age = age
			return age, nil
		})
		return people
	}
	people := newPeople()
	actor.Unique(people, "age", func(p *person) []int { return []int{p.Age} })
	c := chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) {
		c.Types = []actor.Registered{people}
	}})
	people = newPeople()
	c.Stop(2)
	c.Restart(2)
	c.Settle()
	s := api.NewServer(c.Node(2), api.Options{}) // its program lacks the index
	defer s.Close()
	web := httptest.NewServer(s)
	defer web.Close()
	want := func(command string, code int, says string) {
		t.Helper()
		var out strings.Builder
		got := run(t.Context(), strings.Fields(command+" --http-addr "+web.URL), nil, &out, &out)
		if got != code || !strings.Contains(out.String(), says) {
			t.Fatalf("%s: got exit code %d and %.500s, want %d and %s", command, got, &out, code, says)
		}
	}
	want("actors ask person ada set 7", exitOK, "")
	want("actors ask person bob set 7", exitConflict, "unique index age")
	want("index status", exitOK, "no keys run on")
	want("index drop person height --yes", exitFailed, "no member has")
	want("index drop person age --yes", exitOK, "is not enforced")
	c.Settle()
	want("index status", exitOK, "waits for the upgrade of m2")
	key := "bob"
	for i := 0; i < 100 && c.Owner("person", key) != 2; i++ {
		key += "+"
	}
	want("actors ask person "+key+" set 7", exitOK, "")
}

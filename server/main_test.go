package server

import (
	"bytes"
	"strings"
	"testing"

	"chainmail/actor"
)

// A program with another name speaks of itself by that name. Hints always say "cluster".
func TestNameOfTheProgram(t *testing.T) {
	for _, x := range []struct {
		args, says string
	}{
		{"config show nothing", "Next:  cluster config example\n"},
		{"version", "shop (no version), built with Chainmail " + Version},
		{"tls cert a --dir " + t.TempDir(), "create one with: cluster tls ca"},
		{"--help", "\n  shop [command]\n"},
	} {
		var out bytes.Buffer
		newCLI("shop", Program{}, nil, &out, &out).run(t.Context(), strings.Fields(x.args))
		if !strings.Contains(out.String(), x.says) {
			t.Errorf("%s does not say %q: %s", x.args, x.says, &out)
		}
	}
}

func TestVersionIsTheApplications(t *testing.T) {
	for line, want := range map[string]string{
		"version":                 "shop 7.1, built with Chainmail " + Version,
		"--version":               "shop 7.1, built with Chainmail " + Version,
		"--format json --version": `"version": "7.1"`,
		"status --version":        "unknown flag",
	} {
		if got := runShop(t, Program{Version: "7.1"}, strings.Fields(line)...); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

// A wrong definition of an actor type is reported by every command.
func TestWrongType(t *testing.T) {
	var msgs bytes.Buffer
	c := newCLI("shop", Program{Types: []actor.Registered{actor.NewType("a b", actor.Options[struct{}]{})}}, nil, &msgs, &msgs)
	if code := c.run(t.Context(), []string{"version"}); code != exitFailed || !strings.Contains(msgs.String(), `actor type "a b"`) {
		t.Errorf("code %d, %s", code, &msgs)
	}
}

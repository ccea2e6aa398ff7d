package server

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode"

	"chainmail/admin"
)

// Whatever a key contains, commands print it escaped and on one line.
func TestKeysCannotControlTheTerminal(t *testing.T) {
	run := dev(t)
	const key = "k\x1b[2J\x07\r\n\tfake\u009b1m\u202e\x7f\xff"
	if code, _, msgs := run("kv", "put", key, "v"); code != exitOK {
		t.Fatal(code, msgs)
	}
	for _, x := range []struct {
		code, lines int
		args        []string
	}{
		{exitOK, 2, []string{"actors", "list", "kv"}},
		{exitOK, 4, []string{"actors", "show", "kv", key}},
		{exitOK, 2, []string{"ring", "locate", "kv", key}},
		{exitFailed, 3, []string{"kv", "get", key + "?"}},
		{exitConflict, 3, []string{"kv", "put", "--expect", "1.1.1@x", key, "v"}},
		{exitFailed, 3, []string{"actors", "ask", "kv", key, key}},
		{exitFailed, 3, []string{"actors", "ask", key, key, key}},
		{exitUsage, -1, []string{"actors", "ask", "kv", key, "put", key}},
		{exitUsage, -1, []string{key}},
	} {
		code, out, msgs := run(x.args...)
		text := out + msgs
		if code != x.code || x.lines >= 0 && strings.Count(text, "\n") != x.lines {
			t.Errorf("%q: code %d, not %d, or not %d lines: %q", x.args, code, x.code, x.lines, text)
		}
		if i := strings.IndexFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }); i >= 0 {
			t.Errorf("%q prints %q", x.args, text[i:])
		}
	}
}

func TestValuesAreEscapedOnlyOnATerminal(t *testing.T) {
	inScene(t, 1, func(t *testing.T, s *scene) {
		const control = "\u009b2J" // JSON leaves it as it is
		s.do("cluster kv put k " + control + "\x1b")
		for _, line := range []string{"kv get k", "kv export", "actors export kv", "actors export kv --csv"} {
			if piped := s.do("cluster " + line); !strings.Contains(piped, control) {
				t.Errorf("%s: got %q in a pipe, want the value as it is", line, piped)
			}
			var out strings.Builder
			c := cliOver(s, &out, io.Discard)
			c.writeToTerminal()
			code := c.run(t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
			if code != exitOK || !strings.Contains(out.String(), "2J") || strings.ContainsAny(out.String(), "\u009b\x1b") {
				t.Errorf("%s: got code %d and %q on a terminal, want the value with escapes", line, code, &out)
			}
		}
	})
}

// The rows of a plan's table add up to its total, also if a step is summarized or moves nothing.
func TestPlanTableAddsUp(t *testing.T) {
	for receivers := range 30 {
		p := admin.ChangePlan{Steps: []admin.PlannedStep{{Step: "-c"}},
			Estimate: &admin.PlanEstimate{Keys: 3 * receivers, Bytes: int64(20 * receivers), Dropped: 7}}
		for i := range receivers {
			move := admin.PlannedMoves{From: []string{"b", "c"}, To: fmt.Sprint("m", i), Keys: 3, Bytes: 20}
			p.Steps[0].Moves = append(p.Steps[0].Moves, move)
		}
		var b strings.Builder
		planTable(&b, p)
		var keys, size int
		for line := range strings.Lines(b.String()) {
			var rowKeys, rowSize int
			_, numbers, _ := strings.Cut(line, "%\t")
			fmt.Sscanf(numbers, "~%d\t~%dB", &rowKeys, &rowSize)
			keys += rowKeys
			size += rowSize
		}
		total := fmt.Sprintf("total: %d copies of keys move, %dB", keys, size)
		for _, want := range []string{total, "\n7 copies are dropped"} {
			if !strings.Contains(b.String(), want) {
				t.Errorf("got a plan without %q:\n%s", want, &b)
			}
		}
	}
}

func TestConfigShowHidesPasswords(t *testing.T) {
	for _, dsn := range []string{
		"postgres://user:SECRET@host:5432/db?sslmode=require",
		"postgresql://user:SEC@RET@host/db",
		"postgres://user:SEC/RET#SECRET@host/db",
		"postgresql+psycopg://user:SECRET@host/db",
		"postgres://host/db?user=me&password=SECRET&sslmode=require",
		"host=host user=me password=SECRET dbname=db",
		"password = 'SEC RET \\' SECRET' host=host",
		"host=host PASSWORD=SEC\\ RET sslpassword=SECRET",
		"host=host password='SEC RET",
	} {
		path := filepath.Join(t.TempDir(), "config.hcl")
		config := "store {\n  backend = \"postgres\"\n  dsn = \"" + strings.ReplaceAll(dsn, `\`, `\\`) + "\"\n}\n"
		if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, format := range []string{"table", "json"} {
			code, out := ask(t, "config", "show", path, "--format", format)
			if code != exitOK || strings.Contains(out, "SEC") || strings.Contains(out, "RET") ||
				!strings.Contains(out, "host") || !strings.Contains(out, "xxxxx") {
				t.Errorf("%s: code %d, %s", dsn, code, out)
			}
		}
	}
}

// Each command that a document or a hint names exists, with its flags.
func TestNamedCommandsExist(t *testing.T) {
	files, err := filepath.Glob("../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, pattern := range []string{"../*.md", "../deploy/*.md", "../*.go", "../internal/*/*.go", "../internal/actors/*/*.go",
		"../coordinator/*.go", "../docs/*.md", "../docs/*/*/*.md",
		"../topic/*.go", "*.go", "*/*.go"} {
		more, _ := filepath.Glob(pattern)
		files = append(files, more...)
	}
	quoted := regexp.MustCompile("(?:`|[\"(]|: |\n)cluster ([a-z][^`\"\n;,)]*)")
	root := newCLI("cluster", Program{}, nil, nil, nil).root()
	named := 0
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range quoted.FindAllStringSubmatch(string(text), -1) {
			command, _, _ := strings.Cut(m[1], " | ")
			args := strings.Fields(command)
			cmd, rest, err := root.Find(args)
			if err != nil || cmd == root {
				if strings.HasSuffix(file, ".md") && m[0][0] == '`' {
					t.Errorf("%s names the command %q, which does not exist", file, m[0])
				}
				continue // another sentence that begins with the word
			}
			named++
			if len(rest) > 0 && cmd.HasSubCommands() && unicode.IsLower(rune(rest[0][0])) && !strings.Contains(rest[0], "|") {
				t.Errorf("%s names the command %q, but %s has no %s", file, m[0], cmd.CommandPath(), rest[0])
			}
			for _, arg := range rest {
				flag, isFlag := strings.CutPrefix(arg, "--")
				flag, _, _ = strings.Cut(flag, "=")
				if isFlag && flag != "" && cmd.Flags().Lookup(flag) == nil && cmd.InheritedFlags().Lookup(flag) == nil {
					t.Errorf("%s names the command %q, but %s has no flag --%s", file, m[0], cmd.CommandPath(), flag)
				}
			}
		}
	}
	if named < 100 {
		t.Errorf("only %d commands are named", named)
	}
}

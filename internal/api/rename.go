package api

import (
	"io"
	"regexp"
	"strings"

	"chainmail/admin"
	"chainmail/rpc"
)

// Renamer puts the name of the running binary into hints. All packages write a hint as "cluster
// COMMAND", because they do not know that name. Apply a Renamer only to messages, never to keys or
// states. The zero value changes nothing, which suits an application without a command line.
type Renamer struct {
	pattern     *regexp.Regexp
	replacement string
}

// NewRenamer returns a Renamer that replaces "cluster" with program before each of the commands.
func NewRenamer(program string, commands []string) Renamer {
	// A word boundary before "cluster" would also match in a path, and in the name "my-cluster".
	pattern := "(^|[\\s\"`(])cluster (" + strings.Join(mapSlice(commands, regexp.QuoteMeta), "|") + `)\b`
	return Renamer{regexp.MustCompile(pattern), "${1}" + strings.ReplaceAll(program, "$", "$$") + " ${2}"}
}

// Text returns text with the hints renamed.
func (r Renamer) Text(text string) string {
	if r.pattern == nil || !strings.Contains(text, "cluster ") {
		return text
	}
	return r.pattern.ReplaceAllString(text, r.replacement)
}

// Writer returns a writer that renames the hints within each Write, and passes the result to w.
func (r Renamer) Writer(w io.Writer) io.Writer { return renamingWriter{r, w} }

type renamingWriter struct {
	rename Renamer
	to     io.Writer
}

func (w renamingWriter) Write(b []byte) (int, error) {
	if _, err := io.WriteString(w.to, w.rename.Text(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// renameEach returns a copy of list in which one field of each element is renamed.
func renameEach[T any](r Renamer, list []T, field func(*T) *string) []T {
	return mapSlice(list, func(x T) T {
		*field(&x) = r.Text(*field(&x))
		return x
	})
}

func (r Renamer) problem(err error) *Problem {
	p := *problemOf(err)
	p.Hint = r.Text(p.Hint)
	if p.Code != string(rpc.ErrFailed) { // that text is the application's
		p.Detail = r.Text(p.Detail)
	}
	return &p
}

func (r Renamer) status(s Status) Status {
	s.NotJoined = r.Text(s.NotJoined)
	s.Waiting = mapSlice(s.Waiting, r.Text)
	s.Checks = renameEach(r, s.Checks, func(x *admin.Check) *string { return &x.Why })
	s.Conflicts = renameEach(r, s.Conflicts, func(x *admin.Conflict) *string { return &x.Text })
	return s
}

func (r Renamer) members(list []admin.MemberStatus) []admin.MemberStatus {
	return renameEach(r, list, func(x *admin.MemberStatus) *string { return &x.Error })
}

func (r Renamer) progress(p admin.ChangeProgress) admin.ChangeProgress {
	p.Waiting = renameEach(r, p.Waiting, func(x *admin.Wait) *string { return &x.Help })
	p.Errors = renameEach(r, p.Errors, func(x *admin.ProgressError) *string { return &x.What })
	return p
}

func (r Renamer) overview(o admin.Overview) admin.Overview {
	o.Members = r.members(o.Members)
	o.Late = renameEach(r, o.Late, func(x *admin.SlowKey) *string { return &x.Why })
	if o.Change != nil {
		o.Change = new(r.progress(*o.Change))
	}
	return o
}

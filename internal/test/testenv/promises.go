package testenv

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Promises collects what the code offers of one kind, such as its settings, to compare that with a
// list in docs/reference/promised. The zero value is empty.
//
// A list has three kinds of lines:
//
//	# a comment
//	! a regular expression for the names that are not promised unless they are listed
//	NAME: what is promised about it, such as its type
type Promises struct{ offered map[string]bool }

// Add records that the code has a name. detail is what must stay the same about it.
func (p *Promises) Add(name, detail string) {
	if p.offered == nil {
		p.offered = map[string]bool{}
	}
	p.offered[name+": "+detail] = true
}

// Check fails the test if the code lacks a promise of the list in file, or if the list lacks
// something that the code offers. With update, it adds the latter to the list instead, unless the
// test has already failed. It never removes a line.
func (p *Promises) Check(t testing.TB, file string, update bool) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	list, err := parsePromiseList(string(text))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	for _, line := range list.promises {
		if !p.offered[line] {
			t.Errorf("%s promises %q, which the code has lost or changed; put it back, see docs/reference/compatibility.md",
				file, line)
		}
	}
	unlisted := slices.DeleteFunc(slices.Sorted(maps.Keys(p.offered)), list.covers)
	switch {
	case len(unlisted) == 0:
	case !update || t.Failed():
		t.Errorf("%s lacks these lines; to promise them, run make reference:\n%s", file, strings.Join(unlisted, "\n"))
	default:
		promises := append(list.promises, unlisted...)
		slices.Sort(promises)
		if err := os.WriteFile(file, []byte(list.head+strings.Join(promises, "\n")+"\n"), 0o644); err != nil {
			t.Error(err)
		}
	}
}

// promiseList is a file in docs/reference/promised.
type promiseList struct {
	head       string // all lines that are no promises
	exceptions []*regexp.Regexp
	promises   []string // sorted
}

func parsePromiseList(text string) (promiseList, error) {
	var list promiseList
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if isPromise(line) {
			list.promises = append(list.promises, line)
			continue
		}
		list.head += line + "\n"
		if pattern, ok := strings.CutPrefix(line, "! "); ok {
			exception, err := regexp.Compile(pattern)
			if err != nil {
				return promiseList{}, fmt.Errorf("parse the line %q: %w", line, err)
			}
			list.exceptions = append(list.exceptions, exception)
		}
	}
	slices.Sort(list.promises)
	return list, nil
}

// covers reports whether the list has a line, or an exception for its name.
func (l promiseList) covers(line string) bool {
	_, isListed := slices.BinarySearch(l.promises, line)
	return isListed || slices.ContainsFunc(l.exceptions, func(x *regexp.Regexp) bool { return x.MatchString(promisedName(line)) })
}

func isPromise(line string) bool { return line != "" && line[0] != '#' && line[0] != '!' }

func promisedName(line string) string {
	name, _, _ := strings.Cut(line, ": ")
	return name
}

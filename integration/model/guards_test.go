package model

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	goComment = regexp.MustCompile(`(?m)^/\* Go: (.*) \*/$`)
	// eventGuard matches the first definition of the guard of an event, and its comment if it has one.
	eventGuard = regexp.MustCompile(`(?m)^(/\* Go: .*\n)?(?:#if.*\n)?#define (can\w+)`)
	// declaration matches the receiver's type, if there is one, and the name of a Go function.
	declaration = regexp.MustCompile(`(?m)^func (?:\(\w+ \*?(\w+)\) )?(\w+)\(`)
)

// functionsOf returns the functions of some packages, as package.Function or package.Type.Method.
func functionsOf(t *testing.T, dirs ...string) map[string]bool {
	names := map[string]bool{}
	for _, dir := range dirs {
		paths, _ := filepath.Glob(filepath.Join(dir, "*.go"))
		for _, path := range paths {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			source, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range declaration.FindAllStringSubmatch(string(source), -1) {
				names[filepath.Base(dir)+"."+strings.TrimPrefix(m[1]+"."+m[2], ".")] = true
			}
		}
	}
	return names
}

func TestGuardsNameFunctionsThatExist(t *testing.T) {
	exists := functionsOf(t, "../../engine/core", "../../coordinator/membership")
	checkGuards(t, "key.pml", exists)
	checkGuards(t, "tombstone.pml", exists)
}

func checkGuards(t *testing.T, file string, exists map[string]bool) {
	model, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range goComment.FindAllStringSubmatch(string(model), -1) {
		for name := range strings.SplitSeq(m[1], ", ") {
			if !exists[name] {
				t.Errorf("%s names %s, which does not exist; name the function that has the guard now", file, name)
			}
		}
	}
	isSeen := map[string]bool{}
	for _, m := range eventGuard.FindAllStringSubmatch(string(model), -1) {
		if guard := m[2]; m[1] == "" && !isSeen[guard] {
			t.Errorf("%s names no function for the guard %s; add a comment that begins with \"Go:\"", file, guard)
		}
		isSeen[m[2]] = true
	}
	if len(isSeen) == 0 {
		t.Errorf("got no guards in %s, want those whose names begin with \"can\"", file)
	}
}

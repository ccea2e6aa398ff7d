//go:build !race

// These tests only read source files, so the race detector has nothing to find.

package chainmail

import (
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/testenv"
)

var update = flag.Bool("update", false, "write docs/api.txt")

// TestAPI compares the exported API of the stable packages with docs/api.txt. So each change of
// the API shows in a review.
func TestAPI(t *testing.T) {
	testenv.SkipIfRace(t)
	t.Parallel()
	now, listed := stableAPI(t), strings.Split(strings.TrimSpace(readFile(t, "docs/api.txt")), "\n")
	checkOnlyStableTypes(t, now)
	switch d := difference(listed, now); {
	case d == "":
	case !*update:
		t.Errorf("the API has changed:\n%sIf that is intended, run: go test -run 'TestAPI$' -update .", d)
	default:
		if err := os.WriteFile("docs/api.txt", []byte(strings.Join(now, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// checkOnlyStableTypes checks that applications can name and read every type that they meet, and
// that they need no logger but that of package log/slog.
func checkOnlyStableTypes(t *testing.T, api []string) {
	known := []string{"chainmail", "context", "http", "iter", "json", "net", "prometheus", "slog", "time"}
	for _, pkg := range stablePackages(t) {
		known = append(known, path.Base(pkg))
	}
	qualified := regexp.MustCompile(`\b([a-z]\w*)\.[A-Z]`)
	for _, line := range api {
		for _, m := range qualified.FindAllStringSubmatch(line, -1) {
			if !slices.Contains(known, m[1]) {
				t.Errorf("package %s is not stable: %s", m[1], line)
			}
		}
	}
}

// unstable is the end of the package comment of every package that CHANGELOG.md does not call stable.
const unstable = "\n// This package may change with every version.\npackage "

// TestUnstable checks that all other packages that can be imported say that they may change.
func TestUnstable(t *testing.T) {
	t.Parallel()
	stable := stablePackages(t)
	for _, pkg := range list(t, "-f", `{{if and .GoFiles (ne .Name "main")}}.{{slice .Dir (len .Module.Dir)}}{{end}}`, "./...") {
		if strings.Contains(pkg, "/internal") || slices.Contains(stable, pkg) {
			continue
		}
		files, _ := filepath.Glob(pkg + "/*.go")
		if !slices.ContainsFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file)
			return strings.Contains(string(text), unstable)
		}) {
			t.Errorf("CHANGELOG.md does not call %s stable, so its package comment must end with:%s", pkg, unstable)
		}
	}
}

// list returns the lines that "go list" prints.
func list(t *testing.T, args ...string) []string {
	cmd := exec.Command("go", append([]string{"list"}, args...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

// stablePackages returns the packages that CHANGELOG.md calls stable, as "./actor".
func stablePackages(t *testing.T) []string {
	_, names, _ := strings.Cut(readFile(t, "CHANGELOG.md"), ": the root package,")
	names, _, found := strings.Cut(names, "All other packages may change")
	if !found {
		t.Fatal("CHANGELOG.md does not list the stable packages")
	}
	pkgs := []string{"."}
	for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(names, -1) {
		pkgs = append(pkgs, "./"+name[1])
	}
	return pkgs
}

// generatedName matches the name that the compiler gives a result of a function that ranges over an iterator.
var generatedName = regexp.MustCompile(`#rv\d+ `)

// stableAPI returns the sorted API of all stable packages.
func stableAPI(t *testing.T) []string {
	format := "{{.ImportPath}}={{.Export}}={{.DepOnly}}"
	compiled, stable := map[string]string{}, []string{}
	for _, line := range list(t, append([]string{"-export", "-deps", "-f", format}, stablePackages(t)...)...) {
		f := strings.Split(line, "=")
		compiled[f[0]] = f[1]
		if f[2] == "false" {
			stable = append(stable, f[0])
		}
	}
	from := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(compiled[path])
	})
	var lines []string
	for _, path := range stable {
		pkg, err := from.Import(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range api(pkg) {
			lines = append(lines, generatedName.ReplaceAllString(line, ""))
		}
	}
	slices.Sort(lines)
	return lines
}

// api returns a line for each exported name of pkg, and for each exported field and method of its
// types. Packages appear without their paths, so that "make module" changes nothing.
func api(pkg *types.Package) []string {
	var lines []string
	add := func(format string, args ...any) {
		lines = append(lines, pkg.Name()+": "+fmt.Sprintf(format, args...))
	}
	short := func(p *types.Package) string {
		if p == pkg {
			return ""
		}
		return p.Name()
	}
	for _, name := range pkg.Scope().Names() {
		object := pkg.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		if _, ok := object.(*types.TypeName); !ok {
			add("%s", types.ObjectString(object, short))
			continue
		}
		typ := object.Type()
		if _, alias := typ.(*types.Alias); alias { // go doc shows no fields for an alias
			add("type %s = %s", name, types.TypeString(types.Unalias(typ), short))
			continue
		}
		receiver := types.TypeString(typ, short)
		if s, ok := typ.Underlying().(*types.Struct); ok {
			add("type %s struct", receiver)
			for f := range s.Fields() {
				if f.Exported() {
					add("field (%s) %s %s", receiver, f.Name(), types.TypeString(f.Type(), short))
				}
			}
		} else if i, ok := typ.Underlying().(*types.Interface); ok && i.IsMethodSet() {
			add("type %s interface", receiver)
		} else {
			add("type %s %s", receiver, types.TypeString(typ.Underlying(), short))
		}
		seen := map[string]bool{}
		for _, t := range []types.Type{typ, types.NewPointer(typ)} {
			for m := range types.NewMethodSet(t).Methods() {
				if m.Obj().Exported() && !seen[m.Obj().Name()] {
					seen[m.Obj().Name()] = true
					add("%s", types.SelectionString(m, short))
				}
			}
		}
	}
	return lines
}

// difference lists the lines that only one side has.
func difference(before, now []string) string {
	var d strings.Builder
	for _, line := range before {
		if !slices.Contains(now, line) {
			d.WriteString("removed  " + line + "\n")
		}
	}
	for _, line := range now {
		if !slices.Contains(before, line) {
			d.WriteString("added    " + line + "\n")
		}
	}
	return d.String()
}

func TestDifference(t *testing.T) {
	load := func(source string) []string {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "p.go", "package p\n"+source, 0)
		if err != nil {
			t.Fatal(err)
		}
		pkg, err := new(types.Config).Check("p", files, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return api(pkg)
	}
	before := load(`
		const C = 1
		type T struct { A, B int; c int }
		func (T) M() {}
		func (*T) N() {}
		func F(x T) {}`)
	same := load(`
		func F(x T) {}
		func (*T) N() {} // a comment
		func (T) M() {}
		func (T) m() {}
		type T struct { d string; B int; A int }
		const C = 1`)
	if d := difference(before, same); d != "" {
		t.Errorf("the same API differs:\n%s", d)
	}
	changed := load(`
		var C = 1
		type T struct { A int; B string }
		func (*T) M() {}
		func (*T) N() {}
		func F(x *T) {}`)
	want := `removed  p: const C untyped int
removed  p: func F(x T)
removed  p: field (T) B int
removed  p: method (T) M()
added    p: var C int
added    p: func F(x *T)
added    p: field (T) B string
added    p: method (*T) M()
`
	if d := difference(before, changed); d != want {
		t.Errorf("got\n%swant\n%s", d, want)
	}
}

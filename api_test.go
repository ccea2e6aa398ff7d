//go:build !race

// These tests only read source files, so the race detector has nothing to find.

package chainmail

import (
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// notPublic ends the comment of each package that can be imported, but is not for applications.
const notPublic = "\n// The Go names in this package may change with every version.\npackage "

// TestAPINamesOnlyPublicTypes checks that applications meet no type of the runtime, and that they
// need no logger but that of package log/slog.
func TestAPINamesOnlyPublicTypes(t *testing.T) {
	t.Parallel()
	public := publicPackages(t, ".")
	allowed := append([]string{"context", "encoding/json", "io", "iter", "log/slog", "net", "net/http", "time",
		"github.com/prometheus/client_golang/prometheus"}, public...)
	for _, pkg := range importPackages(t, ".", public) {
		for _, name := range pkg.Scope().Names() {
			check := func(named *types.Package) string {
				if !slices.Contains(allowed, named.Path()) {
					t.Errorf("%s.%s names a type of %s, which is not public", pkg.Path(), name, named.Path())
				}
				return ""
			}
			for _, typ := range exposedTypes(pkg.Scope().Lookup(name)) {
				types.TypeString(typ, check) // calls check for each package that typ names
			}
		}
	}
}

// importPackages returns the declarations of some packages of the module in a directory.
func importPackages(t *testing.T, module string, paths []string) (packages []*types.Package) {
	exportFiles := map[string]string{}
	for _, line := range list(t, append([]string{"-C", module, "-export", "-f", "{{.ImportPath}}={{.Export}}"}, paths...)...) {
		path, file, _ := strings.Cut(line, "=")
		exportFiles[path] = file
	}
	compiled := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exportFiles[path])
	})
	for _, path := range paths {
		pkg, err := compiled.Import(path)
		if err != nil {
			t.Fatal(err)
		}
		packages = append(packages, pkg)
	}
	return packages
}

// publicPackages returns the import paths of the packages that are for applications, of the module
// in a directory.
func publicPackages(t *testing.T, module string) (paths []string) {
	format := `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}={{.Dir}}{{end}}`
	isMarked := func(file string) bool { return strings.Contains(readFile(t, file), notPublic) }
	for _, line := range list(t, "-C", module, "-f", format, "./...") {
		path, dir, _ := strings.Cut(line, "=")
		files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
		if !strings.Contains(path, "/internal") && !slices.ContainsFunc(files, isMarked) {
			paths = append(paths, path)
		}
	}
	return paths
}

// exposedTypes returns the types that other packages see of a declaration: its own, and those of
// its exported fields and methods.
func exposedTypes(object types.Object) []types.Type {
	if !object.Exported() {
		return nil
	}
	typ := types.Unalias(object.Type())
	exposed := []types.Type{typ}
	if _, isType := object.(*types.TypeName); !isType {
		return exposed
	}
	var members []types.Object
	switch underlying := typ.Underlying().(type) {
	case *types.Struct:
		for field := range underlying.Fields() {
			members = append(members, field)
		}
	case *types.Interface:
		for method := range underlying.Methods() {
			members = append(members, method)
		}
		if !underlying.IsMethodSet() {
			exposed = append(exposed, underlying)
		}
	default:
		exposed = append(exposed, underlying)
	}
	for method := range types.NewMethodSet(types.NewPointer(typ)).Methods() {
		members = append(members, method.Obj())
	}
	for _, member := range members {
		if member.Exported() {
			exposed = append(exposed, member.Type())
		}
	}
	return exposed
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

// Command rename gives the module in the current directory another path; make module calls it.
//
// It changes import paths only: those in import declarations and go.mod files, and those that strings,
// comments and documents mention. A mention must name a package that exists, because some names only
// look like import paths, such as those of Kubernetes annotations and of PostgreSQL schemas.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"go/format"
	"go/parser"
	"go/token"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
)

func main() {
	log.SetFlags(0)
	path := flag.String("path", "", "the new module path, which is the address of your repository")
	tag := flag.String("tag", "", "the version under which you will publish the module")
	flag.Parse()
	if err := renameModule(".", module.Version{Path: *path, Version: *tag}); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("The module is now %s.\nCommit that, and push it with the tags %s and server/tracing/%[2]s.\n", *path, *tag)
}

// renamer changes the path of one module, and of the modules below it.
type renamer struct {
	root    string // the directory of the module
	from    string
	to      module.Version
	mention *regexp.Regexp // matches what may be an import path in a text
}

// renameModule changes the files below root. It writes nothing unless it can parse all of them.
func renameModule(root string, to module.Version) error {
	if err := module.Check(to.Path, to.Version); err != nil {
		return fmt.Errorf("%w\nusage: make module MODULE=git.example.com/you/chainmail [TAG=v1.2.3]", err)
	}
	mod, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		return err
	}
	from := modfile.ModulePath(mod)
	r := renamer{root, from, to, regexp.MustCompile("([ `]|\t?\")" + regexp.QuoteMeta(from) + `(/[\w/]+)?(["@=]?)`)}

	changed := map[string][]byte{}
	err = filepath.WalkDir(root, func(file string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && file != root && (d.Name()[0] == '.' || d.Name() == "bin"):
			return filepath.SkipDir
		}
		rewrite := r.rewriterFor(d.Name())
		if rewrite == nil {
			return nil
		}
		before, err := os.ReadFile(file)
		if err != nil || !bytes.Contains(before, []byte(from)) {
			return err
		}
		changed[file], err = rewrite(file, before)
		return err
	})
	if err != nil {
		return err
	}
	for file, text := range changed {
		err = errors.Join(err, os.WriteFile(file, text, 0o644))
	}
	return err
}

// rewriterFor returns the function that changes a file with the given name, or nil.
func (r renamer) rewriterFor(name string) func(file string, text []byte) ([]byte, error) {
	switch {
	case name == "go.mod":
		return r.rewriteGoMod
	case filepath.Ext(name) == ".go":
		return r.rewriteGo
	case filepath.Ext(name) == ".md":
		return func(_ string, text []byte) ([]byte, error) { return r.rewriteText(text), nil }
	}
	return nil
}

// rewriteGoMod also lets a nested module require the version that will be published. Its replace
// directive has no effect for those who fetch it.
func (r renamer) rewriteGoMod(file string, text []byte) ([]byte, error) {
	paths := regexp.MustCompile(`(\s)` + regexp.QuoteMeta(r.from) + `([/\s])`)
	f, err := modfile.Parse(file, paths.ReplaceAll(text, []byte("${1}"+r.to.Path+"${2}")), nil)
	if err != nil {
		return nil, err
	}
	for _, required := range f.Require {
		if required.Mod.Path == r.to.Path {
			if err := f.AddRequire(r.to.Path, r.to.Version); err != nil {
				return nil, err
			}
		}
	}
	f.SortBlocks()
	return f.Format()
}

func (r renamer) rewriteGo(file string, text []byte) ([]byte, error) {
	positions := token.NewFileSet()
	f, err := parser.ParseFile(positions, file, text, parser.ImportsOnly)
	if err != nil {
		return nil, err
	}
	// Only the syntax tells an import of the root package from other strings with the project's name.
	for _, spec := range slices.Backward(f.Imports) { // backward, so that the other offsets stay valid
		if path := spec.Path.Value; path == `"`+r.from+`"` || strings.HasPrefix(path, `"`+r.from+"/") {
			start := positions.Position(spec.Path.Pos()).Offset + len(`"`)
			text = slices.Replace(text, start, start+len(r.from), []byte(r.to.Path)...)
		}
	}
	return format.Source(r.rewriteText(text)) // the imports may have another order now
}

// rewriteText changes the import paths that a text mentions.
func (r renamer) rewriteText(text []byte) []byte {
	return r.mention.ReplaceAllFunc(text, func(mention []byte) []byte {
		match := r.mention.FindStringSubmatch(string(mention))
		before, dir, after := match[1], match[2], match[3]
		// The bare name is also that of a chart, a container image and more. It is a path in a list of
		// imports, and in the arguments of the go command.
		isPath := before == "\t\"" && after == `"` || after == "@" || after == "="
		if dir != "" {
			sources, _ := filepath.Glob(filepath.Join(r.root, dir, "*.go"))
			isPath = len(sources) > 0
		}
		if !isPath {
			return mention
		}
		return []byte(before + r.to.Path + dir + after)
	})
}

package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"chainmail/internal/test/overlay"
)

// plant is a planted bug: a mutant that is written as a diff. A bug that only forces a condition
// of the protocol needs no plant, because those are generated.
type plant struct {
	name, what string
	test       trial // the test that finds it; empty if the simulator does
	edits      []overlay.Edit
}

// readPlants returns the bugs of both lists, those of the simulator last.
func readPlants(root string) (plants []*plant, err error) {
	for _, file := range []string{foundByTestsFile, plantedFile} {
		text, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			return nil, err
		}
		for _, p := range parsePlants(string(text)) {
			isRepeated := slices.ContainsFunc(plants, func(other *plant) bool { return other.name == p.name })
			isComplete := p.what != "" && len(p.edits) > 0 && (p.test == "") == (file == plantedFile)
			if isRepeated || !isComplete {
				return nil, fmt.Errorf("%s: %q is listed twice, is incomplete, or belongs in the other list", file, p.name)
			}
			plants = append(plants, p)
		}
	}
	return plants, nil
}

// parsePlants reads a list of bugs. The first character of a line says what the line is:
//
//	# name: description   begins a bug
//	= package test flags  names the test that finds it; flags are optional, and select seeds
//	@ file                names the file of the edits that follow
//	' '                   a line of an edit that stays
//	-                     a line that the edit removes
//	+                     a line that the edit adds
//
// Each run of lines that begin with ' ', - or + is one edit.
func parsePlants(text string) (out []*plant) {
	var file string
	var e *overlay.Edit
	for line := range strings.Lines(text) {
		switch mark, rest := line[0], line[1:]; mark {
		case '#':
			name, what, _ := strings.Cut(strings.TrimSpace(rest), ": ")
			out = append(out, &plant{name: name, what: what})
			e = nil
		case '=':
			out[len(out)-1].test = trial(strings.TrimSpace(rest))
			e = nil
		case '@':
			file = strings.TrimSpace(rest)
			e = nil
		case '\n':
			e = nil
		default:
			if p := out[len(out)-1]; e == nil {
				p.edits = append(p.edits, overlay.Edit{File: file})
				e = &p.edits[len(p.edits)-1]
			}
			if mark != '+' {
				e.Old += rest
			}
			if mark != '-' {
				e.New += rest
			}
		}
	}
	return out
}

// plantSource is added to each package with a planted bug.
const plantSource = `package %s

import "os"

var plantedBug = os.Getenv("PLANTED")

func plantedValue[T any](bug string, patched, original T) T {
	if bug == plantedBug {
		return patched
	}
	return original
}
`

// plantAll returns source files that contain all the bugs, by their paths from the root. The
// environment variable PLANTED switches one on. It only inserts code, so the original remains:
//
//   - A function begins with "if plantedBug == NAME", and runs its patched body there.
//   - A variable is initialized with the patched or the original value.
//   - New imports and struct fields are always there.
//
// Any other change, such as that of a constant or a signature, is an error.
func plantAll(root string, plants []*plant) (map[string]string, error) {
	originals := map[string]*sourceFile{}
	for _, p := range plants {
		if err := p.addTo(root, originals); err != nil {
			return nil, fmt.Errorf("plant %s: %w", p.name, err)
		}
	}
	files := map[string]string{}
	for name, f := range originals {
		files[name] = f.rewritten()
		files[path.Join(path.Dir(name), "planted_switch.go")] = fmt.Sprintf(plantSource, f.Name.Name)
	}
	return files, nil
}

// addTo inserts the bug into the files that it changes. It reads those that originals lacks.
func (p *plant) addTo(root string, originals map[string]*sourceFile) error {
	texts, err := overlay.Apply(root, p.edits)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		if originals[name] == nil {
			if originals[name], err = readSource(root, name); err != nil {
				return err
			}
		}
		patched, err := parseSource(name, texts[name])
		if err != nil {
			return err
		}
		if err := originals[name].merge(p.name, patched); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// merge inserts what differs in a patched version of the file.
func (f *sourceFile) merge(bug string, patched *sourceFile) error {
	for _, spec := range patched.Imports {
		text := patched.textOf(spec)
		isThere := slices.ContainsFunc(f.Imports, func(s *ast.ImportSpec) bool { return f.textOf(s) == text })
		if !isThere && !strings.Contains(f.inserts[f.Name.End()], text) {
			f.inserts[f.Name.End()] += "; import " + text
		}
	}
	before, after := f.declarations(), patched.declarations()
	if len(before) != len(after) {
		return fmt.Errorf("got %d declarations, want %d; declare new things inside a function", len(after), len(before))
	}
	for i, old := range before {
		if f.textOf(old) == patched.textOf(after[i]) {
			continue
		}
		if !f.mergeFunction(bug, old, patched, after[i]) && !f.mergeVariable(bug, old, patched, after[i]) &&
			!f.mergeFields(old, patched, after[i]) {
			head, _, _ := strings.Cut(f.textOf(old), "\n")
			return fmt.Errorf("cannot switch %q at run time; change a function body or a variable's value instead", head)
		}
	}
	return nil
}

// declarations returns the functions, types, variables and groups of constants, in their order.
func (f *sourceFile) declarations() (out []ast.Node) {
	for _, decl := range f.Decls {
		group, ok := decl.(*ast.GenDecl)
		if !ok || group.Tok == token.CONST {
			out = append(out, decl)
		} else if group.Tok != token.IMPORT {
			for _, spec := range group.Specs {
				out = append(out, spec)
			}
		}
	}
	return out
}

// mergeFunction reports whether only the body of a function differs, and inserts it if so.
func (f *sourceFile) mergeFunction(bug string, before ast.Node, patched *sourceFile, after ast.Node) bool {
	old, wasFunction := before.(*ast.FuncDecl)
	changed, isFunction := after.(*ast.FuncDecl)
	if !wasFunction || !isFunction || f.textOf(old.Type) != patched.textOf(changed.Type) {
		return false
	}
	// The body becomes a function literal with the same parameters and results. In a plain block,
	// := would shadow them, and labels would occur twice.
	var params, args []string
	for _, field := range old.Type.Params.List {
		for _, name := range field.Names {
			if name.Name == "_" {
				continue
			}
			params = append(params, name.Name+" "+f.textOf(field.Type))
			args = append(args, name.Name)
			if _, isVariadic := field.Type.(*ast.Ellipsis); isVariadic {
				args[len(args)-1] += "..."
			}
		}
	}
	results, statement := "", "%s; return"
	if old.Type.Results != nil {
		results, statement = f.textOf(old.Type.Results), "return %s"
	}
	call := fmt.Sprintf("func(%s) %s %s(%s)",
		strings.Join(params, ", "), results, patched.textOf(changed.Body), strings.Join(args, ", "))
	f.inserts[old.Body.Lbrace+1] += fmt.Sprintf("if plantedBug == %q { %s };", bug, fmt.Sprintf(statement, call))
	return true
}

// mergeVariable reports whether only the value of a variable differs, and inserts it if so.
func (f *sourceFile) mergeVariable(bug string, before ast.Node, patched *sourceFile, after ast.Node) bool {
	old, wasVariable := before.(*ast.ValueSpec)
	changed, isVariable := after.(*ast.ValueSpec)
	if !wasVariable || !isVariable || len(old.Values) != 1 || len(changed.Values) != 1 {
		return false
	}
	oldValue, value := old.Values[0], changed.Values[0]
	if f.between(old.Pos(), oldValue.Pos()) != patched.between(changed.Pos(), value.Pos()) {
		return false
	}
	f.inserts[oldValue.Pos()] += fmt.Sprintf("plantedValue(%q, %s, ", bug, patched.textOf(value))
	f.inserts[oldValue.End()] += ")"
	return true
}

// mergeFields reports whether a struct type has only gained fields, and inserts them if so.
func (f *sourceFile) mergeFields(before ast.Node, patched *sourceFile, after ast.Node) bool {
	old, changed := structFields(before), structFields(after)
	if old == nil || changed == nil {
		return false
	}
	added := slices.DeleteFunc(slices.Clone(changed.List), func(field *ast.Field) bool {
		return slices.ContainsFunc(old.List, func(o *ast.Field) bool { return f.textOf(o) == patched.textOf(field) })
	})
	if len(old.List)+len(added) != len(changed.List) {
		return false
	}
	for _, field := range added {
		f.inserts[old.Opening+1] += patched.textOf(field) + ";"
	}
	return true
}

// structFields returns the fields of a declared struct type, or nil for any other declaration.
func structFields(decl ast.Node) *ast.FieldList {
	if spec, ok := decl.(*ast.TypeSpec); ok {
		if s, ok := spec.Type.(*ast.StructType); ok {
			return s.Fields
		}
	}
	return nil
}

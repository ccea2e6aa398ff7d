package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// mutant is a variant of the product with one mistake.
type mutant struct {
	id       int    // the value of MUTANT that switches it on
	name     string // "core.replica.admit: !p.counts -> false"; it has no line, so it survives edits
	function string // "core.replica.admit"
	dir      string // of its package, from the root of the module
}

// switchSource is added to each mutated package. If MUTANT_LOG names a file, mutate appends the ID
// of a mutant to it the 1st, 2nd, 4th, 8th ... time that this mutant would change a value.
const switchSource = `package %s

import (
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
)

var (
	mutantID, _  = strconv.Atoi(os.Getenv("MUTANT"))
	mutantLog, _ = os.OpenFile(os.Getenv("MUTANT_LOG"), os.O_WRONLY|os.O_APPEND, 0)
	mutantHits   [%d]atomic.Uint64
)

func mutate(id int, forced, actual bool) bool {
	if id == mutantID {
		return forced
	}
	if mutantLog != nil && forced != actual {
		if n := mutantHits[id].Add(1); n&(n-1) == 0 {
			fmt.Fprintln(mutantLog, id)
		}
	}
	return actual
}
`

// generator rewrites functions, so that the environment can switch on any of their mutants.
type generator struct {
	mutants []*mutant
	files   map[string]string // the rewritten and added files, by their paths from the root
}

// generate returns the mutants of the functions in selection. Each of its lines has a directory
// below root, and names of functions or methods ("type.method") in that package.
func generate(root, selection string) (*generator, error) {
	byDir := map[string]map[string]bool{}
	for line := range strings.Lines(selection) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		if byDir[words[0]] == nil {
			byDir[words[0]] = map[string]bool{}
		}
		for _, name := range words[1:] {
			byDir[words[0]][name] = true
		}
	}
	g := &generator{files: map[string]string{}}
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		if err := g.addPackage(root, dir, byDir[dir]); err != nil {
			return nil, err
		}
	}
	slices.SortStableFunc(g.mutants, func(a, b *mutant) int { return cmp.Compare(a.function, b.function) })
	return g, nil
}

// addPackage rewrites the wanted functions of a package, and removes them from that set.
func (g *generator) addPackage(root, dir string, wanted map[string]bool) error {
	entries, err := os.ReadDir(filepath.Join(root, dir))
	if err != nil {
		return err
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".go") && !strings.HasSuffix(e.Name(), "_test.go") {
			if err := g.addFile(root, path.Join(dir, e.Name()), wanted); err != nil {
				return err
			}
		}
	}
	if len(wanted) > 0 {
		return fmt.Errorf("%s has no functions %v with a condition; correct %s",
			dir, slices.Sorted(maps.Keys(wanted)), functionsFile)
	}
	g.files[path.Join(dir, "mutate.go")] = fmt.Sprintf(switchSource, path.Base(dir), len(g.mutants)+1)
	return nil
}

func (g *generator) addFile(root, name string, wanted map[string]bool) error {
	file, err := readSource(root, name)
	if err != nil {
		return err
	}
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || !wanted[functionName(f)] {
			continue
		}
		function := file.Name.Name + "." + functionName(f)
		counts := map[string]int{}
		for _, c := range conditions(f) {
			text := strings.Join(strings.Fields(file.textOf(c.expr)), " ")
			m := &mutant{id: len(g.mutants) + 1, function: function, dir: path.Dir(name)}
			m.name = fmt.Sprintf("%s: %s -> %t", function, text, c.forced)
			counts[m.name]++
			if n := counts[m.name]; n > 1 {
				m.name += fmt.Sprintf(" (%d)", n)
			}
			g.mutants = append(g.mutants, m)
			file.inserts[c.expr.Pos()] += fmt.Sprintf("mutate(%d, %t, ", m.id, c.forced)
			file.inserts[c.expr.End()] += ")"
			delete(wanted, functionName(f))
		}
	}
	if len(file.inserts) > 0 {
		g.files[name] = file.rewritten()
	}
	return nil
}

// functionName returns "name" for a function, and "type.name" for a method.
func functionName(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return f.Name.Name
	}
	receiver := f.Recv.List[0].Type
	if pointer, ok := receiver.(*ast.StarExpr); ok {
		receiver = pointer.X
	}
	return fmt.Sprint(receiver) + "." + f.Name.Name
}

// condition is a boolean expression, and the value to which a mutant forces it.
type condition struct {
	expr   ast.Expr
	forced bool
}

// conditions returns the mutants of a function. An expression comes before its operands.
//
// The condition of an if, of a case or of a return is forced to true and to false. An operand of &&
// is forced to true, and one of || to false, as if it had been forgotten. The other value would
// decide the whole expression, which has its own mutant.
func conditions(f *ast.FuncDecl) (out []condition) {
	both := func(e ast.Expr) { out = append(out, condition{e, true}, condition{e, false}) }
	ast.Inspect(f.Body, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			both(n.Cond)
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				for _, e := range clause.(*ast.CaseClause).List {
					if n.Tag == nil {
						both(e)
					}
				}
			}
		case *ast.ReturnStmt:
			for _, e := range n.Results {
				// Only && || == != < <= > >= have a precedence this low.
				if b, ok := e.(*ast.BinaryExpr); ok && b.Op.Precedence() <= token.EQL.Precedence() {
					both(e)
				}
			}
		case *ast.BinaryExpr:
			if n.Op != token.LAND && n.Op != token.LOR {
				break
			}
			for _, e := range []ast.Expr{n.X, n.Y} {
				if b, ok := e.(*ast.BinaryExpr); !ok || b.Op != n.Op { // a && b && c has three operands
					out = append(out, condition{e, n.Op == token.LAND})
				}
			}
		}
		return true
	})
	return out
}

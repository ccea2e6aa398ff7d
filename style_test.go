//go:build !race

package chainmail

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestStatements finds two kinds of statements that hide an effect.
func TestStatements(t *testing.T) {
	t.Parallel()
	files := token.NewFileSet()
	check := func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			if assignsField(n.Init) {
				t.Errorf("%s: assign the field before the if", files.Position(n.Pos()))
			}
		case *ast.SwitchStmt:
			if assignsField(n.Init) {
				t.Errorf("%s: assign the field before the switch", files.Position(n.Pos()))
			}
		case *ast.ReturnStmt:
			for _, result := range n.Results {
				if v, ok := result.(*ast.Ident); ok && callMayChange(n, v.Name) {
					t.Errorf("%s: Go does not say whether %s is read before the call", files.Position(n.Pos()), v.Name)
				}
			}
		}
		return true
	}
	err := filepath.WalkDir(".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") {
			return err
		}
		file, err := parser.ParseFile(files, name, nil, parser.SkipObjectResolution)
		if err == nil {
			ast.Inspect(file, check)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// assigned returns the operands that a statement changes.
func assigned(n ast.Node) []ast.Expr {
	switch n := n.(type) {
	case *ast.AssignStmt:
		if n.Tok != token.DEFINE {
			return n.Lhs
		}
	case *ast.IncDecStmt:
		return []ast.Expr{n.X}
	}
	return nil
}

// assignsField reports whether s changes anything other than a variable.
func assignsField(s ast.Stmt) bool {
	return slices.ContainsFunc(assigned(s), func(e ast.Expr) bool {
		_, isVariable := e.(*ast.Ident)
		return !isVariable
	})
}

// callMayChange reports whether a call among the results gets the address of the named variable, or
// a closure that assigns to it.
func callMayChange(r *ast.ReturnStmt, name string) bool {
	isVariable := func(e ast.Expr) bool {
		v, ok := e.(*ast.Ident)
		return ok && v.Name == name
	}
	for _, result := range r.Results {
		if _, isCall := result.(*ast.CallExpr); !isCall {
			continue
		}
		for n := range ast.Preorder(result) {
			if u, ok := n.(*ast.UnaryExpr); ok && u.Op == token.AND && isVariable(u.X) {
				return true
			}
			if slices.ContainsFunc(assigned(n), isVariable) {
				return true
			}
		}
	}
	return false
}

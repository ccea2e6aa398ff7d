//go:build !race

// This test only reads declarations, so the race detector has nothing to find.

package chainmail

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/types"
	"reflect"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

var update = flag.Bool("update", false, "add new names to docs/reference/promised/go.txt")

func TestPromisedGoAPI(t *testing.T) {
	t.Parallel()
	api := goAPI{t: t}
	for _, module := range []string{".", "server/tracing"} {
		for _, pkg := range importPackages(t, module, publicPackages(t, module)) {
			api.addPackage(pkg)
		}
	}
	for _, store := range list(t, "./engine/store/postgres") { // programs import it, and use none of its names
		api.Add(relativePath(store), "package")
	}
	api.Check(t, "docs/reference/promised/go.txt", *update)
}

// relativePath returns an import path without that of the module, which make module can change.
func relativePath(importPath string) string {
	module := reflect.TypeFor[Node]().PkgPath()
	if importPath == module {
		return "chainmail"
	}
	return strings.TrimPrefix(importPath, module+"/")
}

// goAPI collects the exported names of packages, with all that a program can depend on.
type goAPI struct {
	testenv.Promises
	t *testing.T
}

func (a *goAPI) addPackage(pkg *types.Package) {
	a.Add(relativePath(pkg.Path()), "package")
	for _, identifier := range pkg.Scope().Names() {
		if !ast.IsExported(identifier) {
			continue
		}
		name := relativePath(pkg.Path()) + "." + identifier
		switch object := pkg.Scope().Lookup(identifier).(type) {
		case *types.Const:
			a.Add(name, "const "+types.TypeString(object.Type(), packageName))
			a.Add(name+" value", object.Val().ExactString())
		case *types.Var:
			a.Add(name, "var "+a.format(object.Type(), nil))
		case *types.Func:
			s := object.Signature()
			withoutTypeParams := types.NewSignatureType(nil, nil, nil, s.Params(), s.Results(), s.Variadic())
			call := strings.TrimPrefix(a.format(withoutTypeParams, s.TypeParams()), "func")
			a.Add(name, "func"+a.formatTypeParams(s.TypeParams())+call)
		case *types.TypeName:
			a.addType(name, object.Type())
		}
	}
}

func (a *goAPI) addType(name string, typ types.Type) {
	if alias, ok := typ.(*types.Alias); ok {
		a.Add(name, "type"+a.formatTypeParams(alias.TypeParams())+" = "+a.format(types.Unalias(alias), alias.TypeParams()))
		return
	}
	params := typ.(*types.Named).TypeParams()
	declaration := "type" + a.formatTypeParams(params) + " "
	switch underlying := typ.Underlying().(type) {
	case *types.Struct:
		a.Add(name, declaration+"struct")
		a.addFields(name, underlying, params)
	case *types.Interface:
		a.Add(name, declaration+"interface")
		if !hasUnexportedMethod(underlying) { // a further method would break the types that implement it
			a.Add(name+" implementations", a.format(underlying, params))
		}
	default:
		a.Add(name, declaration+a.format(underlying, params))
	}
	a.addMethods(name, typ, params)
}

func hasUnexportedMethod(i *types.Interface) bool {
	for method := range i.Methods() {
		if !method.Exported() {
			return true
		}
	}
	return false
}

func (a *goAPI) addFields(name string, s *types.Struct, params *types.TypeParamList) {
	for i := range s.NumFields() {
		field := s.Field(i)
		if !field.Exported() {
			if hidden, ok := field.Type().Underlying().(*types.Struct); ok && field.Embedded() {
				a.addFields(name, hidden, params) // they are promoted, and listed nowhere else
			}
			continue
		}
		detail := "field " + a.format(field.Type(), params)
		if field.Embedded() {
			detail = "embedded " + detail
		}
		if key, _, _ := strings.Cut(reflect.StructTag(s.Tag(i)).Get("json"), ","); key != "" {
			detail += ", in JSON " + key
		}
		a.Add(name+"."+field.Name(), detail)
	}
}

func (a *goAPI) addMethods(name string, typ types.Type, params *types.TypeParamList) {
	ofValue := types.NewMethodSet(typ)
	all := ofValue
	if !types.IsInterface(typ) {
		all = types.NewMethodSet(types.NewPointer(typ))
	}
	for selection := range all.Methods() {
		method := selection.Obj().(*types.Func)
		if !method.Exported() {
			continue
		}
		kind := "method"
		if ofValue.Lookup(nil, method.Name()) == nil {
			kind = "pointer method"
		}
		inScope := params
		if own := method.Signature().RecvTypeParams(); own != nil && len(selection.Index()) == 1 {
			inScope = own // a method may give them other names than its type does
		}
		a.Add(name+"."+method.Name(), kind+strings.TrimPrefix(a.format(method.Type(), inScope), "func"))
	}
}

// formatTypeParams returns the constraints of type parameters in brackets, or "" if there are none.
func (a *goAPI) formatTypeParams(params *types.TypeParamList) string {
	if params.Len() == 0 {
		return ""
	}
	var each []string
	for p := range params.TypeParams() {
		each = append(each, a.format(p, params)+" "+a.format(p.Constraint(), params))
	}
	return "[" + strings.Join(each, ", ") + "]"
}

// format returns a type as in the source, but without the names that may change freely: those of
// parameters, results and unexported types. It calls the type parameters T1, T2 and so on.
func (a *goAPI) format(typ types.Type, params *types.TypeParamList) string {
	source := strings.ReplaceAll(types.TypeString(typ, packageName), "#", "") // the compiler names some results #rv1
	expression, err := parser.ParseExpr(source)
	if err != nil {
		a.t.Fatalf("parse the type %s: %v", typ, err)
	}
	numbered := map[string]string{}
	for p := range params.TypeParams() {
		numbered[p.Obj().Name()] = fmt.Sprint("T", p.Index()+1)
	}
	ast.Inspect(expression, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			if !node.Sel.IsExported() {
				node.Sel.Name = "unexported"
			}
			return false // what a package declares is no type parameter
		case *ast.Ident:
			node.Name = cmp.Or(numbered[node.Name], node.Name)
		case *ast.FuncType:
			removeNames(node.Params)
			removeNames(node.Results)
		}
		return true
	})
	return types.ExprString(expression)
}

func removeNames(fields *ast.FieldList) {
	for i := range fields.NumFields() {
		fields.List[i].Names = nil
	}
}

func packageName(pkg *types.Package) string { return pkg.Name() }

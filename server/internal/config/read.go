package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/gohcl"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/function"

	"chainmail/internal/textio"
)

// Read reads a configuration file. For a directory it reads all *.hcl files, sorted by name, as one
// configuration.
func Read(path string) (*File, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	names := []string{path}
	if info.IsDir() {
		names, _ = fs.Glob(os.DirFS(path), "*.hcl") // only a bad pattern fails
		if len(names) == 0 {
			return nil, fmt.Errorf("read the configuration: %s contains no *.hcl file", path)
		}
		for i, name := range names {
			names[i] = filepath.Join(path, name)
		}
	}
	var files []*hcl.File
	for _, name := range names {
		src, err := textio.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("read the configuration: %w", err)
		}
		f, err := parse([]byte(src), name)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return decode(hcl.MergeFiles(files))
}

// parse parses HCL source. name is the file name used in error messages.
func parse(src []byte, name string) (*hcl.File, error) {
	f, diags := hclsyntax.ParseConfig(src, name, hcl.InitialPos)
	if diags.HasErrors() {
		return nil, diagnosticsError(diags)
	}
	return f, nil
}

func decode(body hcl.Body) (*File, error) {
	out := Default()
	functions := &hcl.EvalContext{Functions: map[string]function.Function{"env": env}}
	if diags := gohcl.DecodeBody(body, functions, out); diags.HasErrors() {
		return nil, diagnosticsError(diags)
	}
	return out, nil
}

// env implements the HCL function env(NAME), which returns the value of an environment variable.
// An empty value is an error, because the setting would otherwise silently get its default.
var env = function.New(&function.Spec{
	Params: []function.Parameter{{Name: "name", Type: cty.String}},
	Type:   function.StaticReturnType(cty.String),
	Impl: func(args []cty.Value, _ cty.Type) (cty.Value, error) {
		name := args[0].AsString()
		value := os.Getenv(name)
		if value == "" {
			return cty.NilVal, fmt.Errorf("the environment variable %s is not set, or empty", name)
		}
		return cty.StringVal(value), nil
	},
})

// diagnosticsError converts HCL diagnostics to an error with one line each: file:line, the problem,
// and the parser's hint.
func diagnosticsError(diags hcl.Diagnostics) error {
	var errs []error
	for _, d := range diags {
		where := ""
		if d.Subject != nil {
			where = fmt.Sprintf("%s:%d: ", d.Subject.Filename, d.Subject.Start.Line)
		}
		errs = append(errs, fmt.Errorf("%s%s: %s", where, d.Summary, d.Detail))
	}
	return errors.Join(errs...)
}

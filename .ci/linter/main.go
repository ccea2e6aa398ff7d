// Command linter runs the checks of go vet, staticcheck, errorlint and ineffassign in one pass. It has the flags
// of staticcheck, and //lint:ignore silences any check.
//
// golangci-lint has the same checks. But it must be built with the Go that it checks, and that takes a third
// of the gate's time.
package main

import (
	"log"
	"os"
	"slices"

	"codeberg.org/polyfloyd/go-errorlint/errorlint"
	"github.com/gordonklaus/ineffassign/pkg/ineffassign"
	"golang.org/x/tools/go/analysis/suite/vet"
	"honnef.co/go/tools/lintcmd"
	"honnef.co/go/tools/quickfix"
	"honnef.co/go/tools/simple"
	"honnef.co/go/tools/staticcheck"
	"honnef.co/go/tools/stylecheck"
	"honnef.co/go/tools/unused"
)

func main() {
	wrapping := errorlint.NewAnalyzer()
	if err := wrapping.Flags.Set("errorf", "true"); err != nil {
		log.Fatal(err)
	}
	cmd := lintcmd.NewCommand("linter")
	cmd.ParseFlags(os.Args[1:])
	cmd.AddAnalyzers(slices.Concat(simple.Analyzers, staticcheck.Analyzers, stylecheck.Analyzers, quickfix.Analyzers)...)
	cmd.AddAnalyzers(unused.Analyzer)
	cmd.AddBareAnalyzers(vet.Suite...)
	cmd.AddBareAnalyzers(wrapping, ineffassign.Analyzer)
	cmd.Run()
}

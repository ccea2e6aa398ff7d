package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// sourceFile is a parsed Go file, and the code that is to be inserted into it.
type sourceFile struct {
	*ast.File
	text    string
	inserts map[token.Pos]string
}

func readSource(root, name string) (*sourceFile, error) {
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		return nil, err
	}
	return parseSource(name, string(text))
}

func parseSource(name, text string) (*sourceFile, error) {
	file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	return &sourceFile{File: file, text: text, inserts: map[token.Pos]string{}}, nil
}

func (f *sourceFile) textOf(n ast.Node) string { return f.between(n.Pos(), n.End()) }

func (f *sourceFile) between(from, to token.Pos) string {
	return f.text[from-f.FileStart : to-f.FileStart]
}

// rewritten returns the text with all inserts.
func (f *sourceFile) rewritten() string {
	var out strings.Builder
	from := f.FileStart
	for _, pos := range slices.Sorted(maps.Keys(f.inserts)) {
		out.WriteString(f.between(from, pos) + f.inserts[pos])
		from = pos
	}
	return out.String() + f.between(from, f.FileEnd)
}

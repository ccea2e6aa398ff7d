package testenv

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// generatedMarker ends the introduction of a generated page.
const generatedMarker = "*The rest of this page is generated from the code by `make reference`. Do not edit it.*\n"

// Reference collects the generated part of a page of the reference. The zero value is empty.
type Reference struct{ text strings.Builder }

// Paragraph adds a paragraph or a heading. It wraps long lines.
func (r *Reference) Paragraph(format string, args ...any) {
	text := fmt.Sprintf("\n"+format+"\n", args...)
	r.text.WriteString(regexp.MustCompile(`(.{1,119})[ \n]`).ReplaceAllString(text, "$1\n"))
}

// Table begins a table. Row adds its rows.
func (r *Reference) Table(columns ...string) {
	r.text.WriteString("\n")
	r.Row(columns...)
	r.text.WriteString(strings.Repeat("|---", len(columns)) + "|\n")
}

// Row adds a row to the current table.
func (r *Reference) Row(cells ...string) {
	for _, cell := range cells {
		r.text.WriteString("| " + strings.ReplaceAll(cell, "|", `\|`) + " ")
	}
	r.text.WriteString("|\n")
}

// Check fails the test unless file has the collected text after its introduction. With update, it
// writes the text there instead, unless the test has already failed.
func (r *Reference) Check(t *testing.T, file string, update bool) {
	t.Helper()
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	introduction, got, ok := strings.Cut(string(page), generatedMarker)
	switch {
	case !ok:
		t.Errorf("%s lacks this line after its introduction: %s", file, generatedMarker)
	case t.Failed() || got == r.text.String():
	case !update:
		t.Errorf("%s differs from the code; run make reference", file)
	default:
		if err := os.WriteFile(file, []byte(introduction+generatedMarker+r.text.String()), 0o644); err != nil {
			t.Error(err)
		}
	}
}

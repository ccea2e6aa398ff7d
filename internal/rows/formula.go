package rows

import (
	"regexp"
	"strings"
)

const formulaSigns = "-=+@－＝＋＠"

// formulaStart matches where a spreadsheet may see a formula begin. That is also after a semicolon, a tab
// or a line end within a cell: one that expects another separator than the comma ignores our quotes, and
// begins a cell there. The apostrophes are those of escapeFormulas, and any that the text has itself.
var formulaStart = regexp.MustCompile(`(^|[;\t\r\n])('*)([ "]*[` + formulaSigns + `])`)

// escapeFormulas puts an apostrophe before each formula, so that spreadsheets show it as text. It does so
// also before a first tab or CR, which some of them skip.
func escapeFormulas(text string) string {
	if strings.ContainsAny(text, formulaSigns) { // the pattern is slow
		text = formulaStart.ReplaceAllString(text, "$1'$2$3")
	}
	if beginsWithControl(text) {
		return "'" + text
	}
	return text
}

// unescapeFormulas is the inverse of escapeFormulas. Other apostrophes stay.
func unescapeFormulas(text string) string {
	if beginsWithControl(text) {
		text = strings.TrimPrefix(text, "'")
	}
	return formulaStart.ReplaceAllStringFunc(text, func(start string) string { return strings.Replace(start, "'", "", 1) })
}

func beginsWithControl(text string) bool {
	text = strings.TrimLeft(text, "'")
	return strings.HasPrefix(text, "\t") || strings.HasPrefix(text, "\r")
}

// Package escape keeps terminal control sequences out of the text that operators read.
package escape

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Unprintable returns s with each character that is neither printable nor in keep replaced by a
// Go escape sequence.
func Unprintable(s, keep string) string {
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if unicode.IsPrint(r) && (r != utf8.RuneError || n > 1) || strings.ContainsRune(keep, r) {
			b.WriteString(s[:n])
		} else {
			q := strconv.Quote(s[:n])
			b.WriteString(q[1 : len(q)-1])
		}
		s = s[n:]
	}
	return b.String()
}

package config

import "regexp"

// hidden replaces a password.
const hidden = "xxxxx"

// passwords finds passwords in a DSN: before the host of a URL, in its parameters, and in key=value
// pairs. In an invalid DSN, more than the password may be hidden.
var passwords = []struct {
	in   *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`(?s)^([^=/]*://[^:/?#@]*:).*@`), "${1}" + hidden + "@"},
	{regexp.MustCompile(`(?i)([?&]\w*password=)[^&#]*`), "${1}" + hidden},
	{regexp.MustCompile(`(?i)(^|\s)(\w*password\s*=\s*)('(?:\\.|[^'\\])*'?|(?:\\.|[^\s\\])*)`), "${1}${2}" + hidden},
}

// HideSecrets replaces passwords, so that the configuration can be shown.
func (f *File) HideSecrets() {
	for _, p := range passwords {
		f.Store.DSN = p.in.ReplaceAllString(f.Store.DSN, p.with)
	}
}

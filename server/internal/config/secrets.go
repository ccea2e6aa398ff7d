package config

import (
	"regexp"

	"chainmail/internal/backup/destination"
)

// hidden is the placeholder for a redacted password.
const hidden = "xxxxx"

// passwords lists the patterns that match a password in a DSN: in the user info of a URL, in its
// query parameters, and in key=value pairs. In an invalid DSN they may match more than the
// password.
var passwords = []struct {
	in   *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`(?s)^([^=/]*://[^:/?#@]*:).*@`), "${1}" + hidden + "@"},
	{regexp.MustCompile(`(?i)([?&]\w*password=)[^&#]*`), "${1}" + hidden},
	{regexp.MustCompile(`(?i)(^|\s)(\w*password\s*=\s*)('(?:\\.|[^'\\])*'?|(?:\\.|[^\s\\])*)`), "${1}${2}" + hidden},
}

// HideSecrets redacts passwords in f, so that the configuration can be displayed.
func (f *File) HideSecrets() {
	for _, p := range passwords {
		f.Store.DSN = p.in.ReplaceAllString(f.Store.DSN, p.with)
	}
	if destination.MayHaveSecret(f.Backup.To) {
		f.Backup.To = hidden
	}
}

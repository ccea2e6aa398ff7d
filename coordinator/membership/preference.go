package membership

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"chainmail/ring"
)

// maxShownKeyBytes is how much of a key Preference.Key contains.
const maxShownKeyBytes = 100

// NewPreference returns the preference of a key for a member. If the key is long or cannot be printed,
// Preference.Key is an abbreviation: its printable beginning, "…", and its token. So no two keys have one name.
func NewPreference(typ, key, member string) Preference {
	x := Preference{Token: ring.KeyToken(ring.HashV1, typ, key), Member: member, Type: typ, Key: key}
	_, looksAbbreviated := parseAbbreviation(key)
	if prefix := printablePrefix(key); prefix != key || looksAbbreviated {
		x.Key = fmt.Sprintf("%s…%016x", prefix, uint64(x.Token))
	}
	return x
}

// ParsePreference is like NewPreference, but name may also be an abbreviation. An operator may know only that.
func ParsePreference(typ, name, member string) Preference {
	if token, ok := parseAbbreviation(name); ok {
		return Preference{Token: token, Member: member, Type: typ, Key: name}
	}
	return NewPreference(typ, name, member)
}

func parseAbbreviation(name string) (_ ring.Token, ok bool) {
	prefix, digits, _ := strings.CutLast(name, "…")
	token, err := strconv.ParseUint(digits, 16, 64)
	return ring.Token(token), err == nil && len(digits) == 16 && prefix == printablePrefix(prefix)
}

// printablePrefix returns the beginning of a key, without the bytes that a terminal would not show.
func printablePrefix(key string) string {
	keepPrintable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return -1
	}
	return strings.Map(keepPrintable, strings.ToValidUTF8(key[:min(len(key), maxShownKeyBytes)], ""))
}

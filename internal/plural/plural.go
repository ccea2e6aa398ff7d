// Package plural formats a count with the singular or plural form of a phrase, and shortens long lists.
package plural

import (
	"fmt"
	"strings"
)

// Of formats n with the singular form of a phrase if n is 1, and with the plural form otherwise:
// "1 key is", "2 keys are".
func Of[N int | int64 | uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// MaxListed is the number of items that List shows. A cluster may have a hundred members.
const MaxListed = 8

// List is like strings.Join, but replaces the items after the first MaxListed with their number.
func List(items []string, separator string) string {
	if len(items) <= MaxListed+1 {
		return strings.Join(items, separator)
	}
	return fmt.Sprintf("%s%sand %d more", strings.Join(items[:MaxListed], separator), separator, len(items)-MaxListed)
}

// Package plural formats a count with the singular or plural form of a phrase.
package plural

import "fmt"

// Of returns n followed by the singular form one if n is 1, and by the plural form many otherwise:
// "1 key is", "2 keys are".
func Of[N int | int64 | uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

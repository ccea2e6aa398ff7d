package rows

import (
	"strings"
	"time"
)

// ParseInstant parses a time as a cell may spell it, if that has a zone and only one reading.
func ParseInstant(text string) (t time.Time, ok bool) {
	text = strings.TrimSpace(text)
	r := readTime(text)
	if _, _, zone := splitTime(text); zone == "" || r[0] != r[1] {
		return t, false
	}
	err := t.UnmarshalJSON([]byte(r[0]))
	return t, err == nil
}

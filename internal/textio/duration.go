package textio

import (
	"fmt"
	"math"
	"regexp"
	"time"
)

var withDays = regexp.MustCompile(`^([0-9.]+)d([0-9].*)?$`)

// ParseDuration is like time.ParseDuration, but the text may begin with days of 24 hours, as in 7d or
// 1d12h.
func ParseDuration(s string) (time.Duration, error) {
	parts := withDays.FindStringSubmatch(s)
	if parts == nil {
		return time.ParseDuration(s)
	}
	hours, errDays := time.ParseDuration(parts[1] + "h")
	rest, errRest := time.ParseDuration("0s" + parts[2])
	if errDays != nil || errRest != nil || hours > (math.MaxInt64-rest)/24 {
		return 0, fmt.Errorf("invalid duration %q", s)
	}
	return 24*hours + rest, nil
}

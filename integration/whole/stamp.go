package whole

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"chainmail/engine/core"
)

var errStamp = errors.New("not a stamp; the form is version.number.sequence@member")

// parseStamp parses the form that kinds.Stamp.String returns.
func parseStamp(text string) (core.Stamp, error) {
	var s core.Stamp
	nums, member, ok := strings.Cut(text, "@")
	parts := strings.Split(nums, ".")
	if !ok || member == "" || len(parts) != 3 {
		return s, fmt.Errorf("%q: %w", text, errStamp)
	}
	for i, p := range []*uint64{&s.Epoch.Version, &s.Epoch.Number, &s.Seq} {
		x, err := strconv.ParseUint(parts[i], 10, 64)
		if err != nil {
			return s, fmt.Errorf("%q: %w", text, errStamp)
		}
		*p = x
	}
	s.Epoch.Member = member
	return s, nil
}

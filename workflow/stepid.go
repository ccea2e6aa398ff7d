package workflow

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/schema"
)

// A StepID is a hash of names in the form of %q, which escapes the characters that the toolchain does not
// know. So each run keeps to the characters of one version of Go, and new runs to those of go127 for ever.
const go126, go127 = "go1.26", "go1.27"

var unicodeOf = map[string]*unicode.RangeTable{go126: schema.UnicodeOfGo126, go127: schema.UnicodeOfGo127}

// stepID returns the StepID of the named step in the given run. It also returns a fault if the run does not
// record its version of Go, and that would make a difference.
func (h *header) stepID(workflow, run, name string) (string, *fault) {
	text := fmt.Sprintf("%q %q %d %q", workflow, run, h.Nonce, name)
	older, newer := hashQuoted(text, cmp.Or(h.IDsOf, go126)), hashQuoted(text, cmp.Or(h.IDsOf, go127))
	if older != newer {
		return newer, faultf("the StepID of step %q is %s with Go 1.26, and %s with Go 1.27, and the run has not "+
			"recorded which it uses; run: cluster workflow skip WORKFLOW ID keep:go1.26, or keep:go1.27", name, older, newer)
	}
	return newer, nil
}

// hashQuoted hashes a text that %q has made, as the given version of Go would have made it.
func hashQuoted(text, goVersion string) string {
	var frozen []byte
	for _, r := range text {
		form := string(r)
		if r > unicode.MaxASCII && !unicode.Is(unicodeOf[goVersion], r) {
			form = strings.Trim(strconv.QuoteRuneToASCII(r), "'")
		}
		frozen = append(frozen, form...)
	}
	sum := sha256.Sum256(frozen)
	return hex.EncodeToString(sum[:16])
}

// keepIDs records an operator's choice of the version of Go that the StepIDs of an old run follow.
func (h *header) keepIDs(goVersion string) error {
	h.IDsOf = cmp.Or(h.IDsOf, goVersion)
	if h.IDsOf != goVersion {
		return protocol.Errorf(protocol.AppInvalid, "the run has the StepIDs of %s, which cannot be changed", h.IDsOf)
	}
	return nil
}

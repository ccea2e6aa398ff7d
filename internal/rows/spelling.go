package rows

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
)

// A convention says how a column spells what the world spells in two ways.
type convention int

const (
	pointOrMonthFirst convention = iota // 1,234.5 and 12/31/2024
	commaOrDayFirst                     // 1.234,5 and 31/12/2024
)

// readings has the JSON of a cell by each convention, or "" if the cell does not follow that.
type readings [2]string

// readCell returns what a cell of a kind may mean. It fails if it means nothing.
func readCell(kind schema.Kind, cell string) (r readings, err error) {
	want := ""
	switch text := strings.TrimSpace(cell); kind {
	case schema.Text:
		r = both(quote(cell))
	case schema.Integer:
		r = readNumber(text)
		r = readings{withoutFraction(r[0]), withoutFraction(r[1])}
		want = "not an integer; write all its digits, without a fraction, an exponent or a unit"
	case schema.Number:
		r = readNumber(text)
		want = "not a number; write it as in 1234.5, without a unit"
	case schema.Boolean:
		r = both(booleans[strings.ToLower(text)])
		want = "neither true nor false"
	case schema.Time:
		r = readTime(text)
		want = "not a date; write it as in 2024-12-31 or 2024-12-31T23:59:00+01:00"
		if r == (readings{}) && shortYear.MatchString(text) {
			want = "not a date, because it has no century; write the year with four digits"
		}
	default:
		if err := codec.ReadJSON([]byte(cell), new(json.RawMessage)); err != nil {
			return r, fmt.Errorf(`not JSON, as in ["a", 1] or "text": %w`, err)
		}
		r = both(cell)
	}
	if r == (readings{}) {
		return r, errors.New(want)
	}
	return r, nil
}

func both(value string) readings { return readings{value, value} }

func quote(text string) string {
	b, _ := json.Marshal(text) // cannot fail
	return string(b)
}

// booleans includes the words of spreadsheets in German, French and Spanish.
var booleans = map[string]string{
	"true": "true", "t": "true", "yes": "true", "y": "true", "on": "true", "1": "true",
	"false": "false", "f": "false", "no": "false", "n": "false", "off": "false", "0": "false",
	"wahr": "true", "vrai": "true", "verdadero": "true",
	"falsch": "false", "faux": "false", "falso": "false",
	"ja": "true", "oui": "true", "sí": "true", "si": "true", "nein": "false", "non": "false",
}

// numbers match the sign, the whole part, the fraction and the exponent, by convention.
var numbers = [...]*regexp.Regexp{numberPattern(",", `\.`), numberPattern(`\.`, ",")}

func numberPattern(thousands, decimal string) *regexp.Regexp {
	grouped := `[1-9]\d{0,2}(?:(?:` + thousands + `\d{3})+|(?:[ '’\x{a0}\x{202f}]\d{3})+)`
	return regexp.MustCompile(`^([-−+]?)(\d*|` + grouped + `)(?:` + decimal + `(\d+))?([eE][-+]?\d+)?$`)
}

// readNumber works on the digits, so that none is lost.
func readNumber(text string) (r readings) {
	if text != "" && text[0] != '0' && strings.Trim(text, "0123456789") == "" { // most are, and patterns are slow
		return both(text)
	}
	for i, pattern := range numbers {
		parts := pattern.FindStringSubmatch(text)
		if parts == nil || parts[2]+parts[3] == "" {
			continue
		}
		if parts[1] != "" && parts[1] != "+" {
			r[i] = "-"
		}
		whole := strings.Join(strings.FieldsFunc(parts[2], func(c rune) bool { return c < '0' || c > '9' }), "")
		r[i] += cmp.Or(strings.TrimLeft(whole, "0"), "0")
		if parts[3] != "" {
			r[i] += "." + parts[3]
		}
		r[i] += parts[4]
	}
	return r
}

// withoutFraction returns a JSON number as an integer, or "". One with an exponent is none, because
// spreadsheets write long integers so, and drop their last digits.
func withoutFraction(number string) string {
	whole, fraction, _ := strings.Cut(number, ".")
	if strings.Trim(fraction, "0") != "" || strings.ContainsAny(whole, "eE") {
		return ""
	}
	return whole
}

// No layout has a year of two digits, or the name of a zone other than UTC. Both would be guesses.
var (
	shortYear    = regexp.MustCompile(`^\d\d?[-/.]\w{1,3}[-/.]\d\d\b`)
	hourRange    = regexp.MustCompile(` \d\d?:\d\d ?- ?\d\d:\d\d$`) // 10:00-11:00 is seldom a time with a zone
	dateAndClock = regexp.MustCompile(`^(.+?)(?:(?:T|,? +)(\d{1,2}:\d\d.*))?$`)
	clockAndZone = regexp.MustCompile(`^(.+?) ?(Z|UTC|GMT|[-+][\d:]+)?$`)

	dateLayouts = []string{"2006-1-2", "2.1.2006", "2006/1/2", "2006.1.2", "20060102", "2-Jan-2006",
		"2 Jan 2006", "2 January 2006", "Jan 2, 2006", "January 2, 2006", "Jan 2 2006", "January 2 2006"}
	orderedLayouts = [...][]string{{"1/2/2006", "1-2-2006"}, {"2/1/2006", "2-1-2006"}} // by convention
	clockLayouts   = []string{"15:04:05", "15:04", "3:04:05 PM", "3:04 PM", "3:04:05PM", "3:04PM"}
	zoneLayouts    = []string{"", "Z07:00", "Z0700", "Z07", "UTC", "GMT"}
)

// splitTime returns the parts of a time. Those that it lacks are "".
func splitTime(text string) (date, clock, zone string) {
	parts := dateAndClock.FindStringSubmatch(strings.ReplaceAll(text, "\u202f", " "))
	if parts == nil || parts[2] == "" {
		return text, "", ""
	}
	rest := clockAndZone.FindStringSubmatch(strings.ToUpper(parts[2]))
	return parts[1], rest[1], rest[2]
}

// readTime takes a time without a zone to be in UTC, and a date to be its midnight.
func readTime(text string) (r readings) {
	dateText, clockText, zoneText := splitTime(text)
	if hourRange.MatchString(text) {
		return r
	}
	clock, hasClock := parseFirst(clockLayouts, cmp.Or(clockText, "00:00:00"))
	zone, hasZone := parseFirst(zoneLayouts, zoneText)
	for i := range r {
		date, hasDate := parseFirst(slices.Concat(dateLayouts, orderedLayouts[i]), dateText)
		if hasDate && hasClock && hasZone {
			_, offset := zone.Zone()
			t := time.Date(date.Year(), date.Month(), date.Day(), clock.Hour(), clock.Minute(), clock.Second(),
				clock.Nanosecond(), time.FixedZone("", offset))
			b, _ := t.MarshalJSON() // nil for an offset that no zone has
			r[i] = string(b)
		}
	}
	return r
}

// parseFirst parses text by the first layout that fits.
func parseFirst(layouts []string, text string) (time.Time, bool) {
	for _, layout := range layouts {
		if t, err := time.Parse(layout, text); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}

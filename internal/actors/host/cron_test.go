package host

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestNextTickAcrossDaylightSavingTime(t *testing.T) {
	for _, x := range []struct{ what, expression, zone, after, want string }{
		{"a skipped time fires after the gap", "30 2 * * *", "Europe/Oslo", "2027-03-27T02:30:00+01:00",
			"2027-03-28T03:00:00+02:00 2027-03-29T02:30:00+02:00"},
		{"several skipped times fire once", "*/20 2 * * *", "America/New_York", "2027-03-14T01:00:00-05:00",
			"2027-03-14T03:00:00-04:00 2027-03-15T02:00:00-04:00"},
		{"a repeated time fires once", "30 2 * * *", "Europe/Oslo", "2027-10-30T02:30:00+02:00",
			"2027-10-31T02:30:00+02:00 2027-11-01T02:30:00+01:00"},
		{"also if the last tick was late", "10,50 1 * * *", "America/New_York", "2027-11-07T01:20:00-05:00",
			"2027-11-08T01:10:00-05:00"},
		{"every hour keeps its rhythm", "30 * * * *", "Europe/Oslo", "2027-10-31T01:30:00+02:00",
			"2027-10-31T02:30:00+02:00 2027-10-31T02:30:00+01:00 2027-10-31T03:30:00+01:00"},
		{"also in spring", "30 * * * *", "Europe/Oslo", "2027-03-28T00:30:00+01:00", "2027-03-28T01:30:00+01:00 2027-03-28T03:30:00+02:00"},
		{"a skipped midnight", "@daily", "America/Santiago", "2027-09-04T00:00:00-04:00",
			"2027-09-05T01:00:00-03:00 2027-09-06T00:00:00-03:00"},
		{"either kind of day", "0 7 13 * MON", "", "2027-01-10T00:00:00Z", "2027-01-11T07:00:00Z 2027-01-13T07:00:00Z"},
		{"no leap year in 2100", "0 0 29 2 *", "UTC", "2096-03-01T00:00:00Z", "2104-02-29T00:00:00Z"},
	} {
		at, _ := time.Parse(time.RFC3339, x.after)
		for text := range strings.FieldsSeq(x.want) {
			want, _ := time.Parse(time.RFC3339, text)
			got, err := NextTick(x.expression, x.zone, at)
			if !got.Equal(want) || err != nil {
				t.Errorf("%s: after %s: got %s, %v, want %s", x.what, at, got, err, want)
			}
			at = want
		}
	}
}

func TestNextTickNamesWrongArgument(t *testing.T) {
	for _, x := range [][3]string{{"61 * * * *", "UTC", "expression"}, {"", "UTC", "expression"}, {"0 0 30 2 *", "UTC", "matches no day"},
		{"* * 30 2 *", "UTC", "matches no day"}, {"@every 1s", "UTC", "expression"}, {"TZ=UTC * * * * *", "UTC", "expression"},
		{"@daily", "Mars/Olympus", "time zone"}, {"@daily", "Local", "time zone"}} {
		if _, err := NextTick(x[0], x[1], time.Now()); err == nil || !strings.Contains(err.Error(), x[2]) {
			t.Errorf("%q in %q: got %v, want an error with %q", x[0], x[1], err, x[2])
		}
	}
}

func TestNextTickFollowsCrontab(t *testing.T) {
	after := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC) // a Friday
	for expression, want := range map[string]string{
		"0 7 4 * SUN":      "2027-01-03 07:00", // either day field may match
		"0 7 2-31/2 * MON": "2027-01-02 07:00",
		"0 7 1-31 * MON":   "2027-01-01 07:00",
		"0 7 */2 * MON":    "2027-01-11 07:00", // both must if one begins with a star
		"0 7 1-7 * */7":    "2027-01-03 07:00",
		"0 7 *,5 * tue":    "2027-01-05 07:00",
		"0 7 29 2 */7":     "2032-02-29 07:00",
		"0 7 * * 7":        "2027-01-03 07:00",
		"0 7 * * 6-7":      "2027-01-02 07:00",
		"0 7 1 mar-Apr *":  "2027-03-01 07:00",
		"*/60 * * * *":     "2027-01-01 01:00", // a step beyond its range leaves the first value
		"0 */24 * * *":     "2027-01-02 00:00",
		"05\t07  * * *":    "2027-01-01 07:05",
		"@midnight":        "2027-01-02 00:00",
		"@annually":        "2028-01-01 00:00",
	} {
		next, err := NextTick(expression, "UTC", after)
		if got := next.Format("2006-01-02 15:04"); err != nil || got != want {
			t.Errorf("%q: got %s, %v, want %s", expression, got, err, want)
		}
	}
}

// A daily schedule ticks once on each day, also after the last transition that a zone's data lists.
func TestNextTickOnEachDay(t *testing.T) {
	for _, zone := range []string{"Europe/Oslo", "America/Santiago", "Australia/Lord_Howe", "UTC"} {
		location, _ := time.LoadLocation(zone)
		for _, year := range []int{2028, 2040, 2096} {
			at := time.Date(year, 1, 1, 7, 0, 0, 0, location)
			for range 370 {
				next, err := NextTick("0 7 * * *", zone, at)
				if at = at.AddDate(0, 0, 1); !next.Equal(at) {
					t.Fatalf("got %s, %v, want %s", next, err, at)
				}
			}
		}
	}
}

// ticksByScan returns the ticks in a period by looking at a zone's clocks every quarter of an
// hour. Unless isHourly is set, a time of day ticks when the clocks first reach or pass it.
func ticksByScan(from, to time.Time, isHourly bool, matches func(time.Time) bool) (ticks []time.Time) {
	const step = 15 * time.Minute
	shown := func(t time.Time) time.Time {
		return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), 0, 0, time.UTC)
	}
	reached := shown(from)
	for at := from.Add(step); at.Before(to); at = at.Add(step) {
		isTick := isHourly && matches(at)
		for !isHourly && reached.Before(shown(at)) {
			reached = reached.Add(step)
			isTick = isTick || matches(reached)
		}
		if isTick {
			ticks = append(ticks, at)
		}
	}
	return ticks
}

// The zones change their clocks at midnight, by half an hour, by two hours, and by a whole day.
func TestNextTickAgreesWithScanAroundTransitions(t *testing.T) {
	for zone := range strings.FieldsSeq(`Africa/Cairo Africa/Casablanca America/Asuncion America/Havana
		America/New_York America/Nuuk America/Santiago America/Sao_Paulo Antarctica/Troll Asia/Amman Asia/Beirut
		Asia/Damascus Asia/Tehran Atlantic/Azores Australia/Lord_Howe Europe/Dublin Europe/Moscow Europe/Oslo
		Pacific/Apia Pacific/Chatham`) {
		location, err := time.LoadLocation(zone)
		if err != nil {
			t.Fatal(err)
		}
		for _, year := range []int{2011, 2024, 2040} {
			first := time.Date(year, 1, 1, 12, 0, 0, 0, location)
			for day := first; day.Year() == year; day = day.Add(24 * time.Hour) {
				_, before := day.Zone()
				_, after := day.Add(24 * time.Hour).Zone()
				if before != after || day.YearDay() == 366 { // see nextTransition
					checkTicksAround(t, day)
				}
			}
		}
	}
}

func checkTicksAround(t *testing.T, noon time.Time) {
	from, to := noon.Add(-48*time.Hour), noon.Add(72*time.Hour)
	for _, day := range []time.Weekday{noon.Weekday(), (noon.Weekday() + 1) % 7} {
		for times, matches := range map[string]func(hour, minute int) bool{
			"0 *":      func(_, m int) bool { return m == 0 },
			"0 0":      func(h, m int) bool { return h == 0 && m == 0 },
			"45 23":    func(h, m int) bool { return h == 23 && m == 45 },
			"*/30 0-3": func(h, m int) bool { return h <= 3 && m%30 == 0 },
		} {
			expression, at := fmt.Sprintf("%s * * %d", times, day), from
			isTick := func(t time.Time) bool { return t.Weekday() == day && matches(t.Hour(), t.Minute()) }
			for _, want := range append(ticksByScan(from, to, times == "0 *", isTick), to) {
				got, err := NextTick(expression, noon.Location().String(), at)
				if got.After(to) {
					got = to
				}
				if !got.Equal(want) {
					t.Errorf("%q in %s after %s: got %s, %v, want %s", expression, noon.Location(), at, got, err, want)
				}
				at = want
			}
		}
	}
}

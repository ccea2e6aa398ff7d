package host

import (
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // a key may move to a member that has no time zone database

	"github.com/netresearch/go-cron"
)

// cronParser parses the cron expressions of reminders: five fields, six with seconds first, or a
// name such as @daily. As in crontab(5), a day matches if the day of the month or the day of the
// week does, but both must if one of them begins with a star. A step may exceed its range.
var cronParser = cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow |
	cron.DowOrDom | cron.StepWildcard | cron.LenientSteps | cron.Descriptor)

// allHours is the bit set of a cron expression's hour field that matches every hour.
const allHours = 1<<24 - 1

// NextTick returns the first time after the given one that a cron expression matches in a time zone. The
// error names the argument that is wrong.
//
// A time that daylight saving time skips is replaced by the end of the gap, and a time that it repeats
// matches once. An expression that matches every hour keeps its rhythm instead, as in Vixie cron.
func NextTick(expression, zone string, after time.Time) (time.Time, error) {
	location, err := time.LoadLocation(zone)
	if err != nil || location == time.Local { // the local zone may change when the key moves
		return time.Time{}, fmt.Errorf("the time zone %q is not known; use a name such as Europe/Oslo or UTC", zone)
	}
	parsed, err := cronParser.Parse(expression)
	if err != nil {
		return time.Time{}, fmt.Errorf("the cron expression %q is invalid: %w", expression, err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	// An interval has no fixed times, and a zone in the expression would compete with the argument.
	if !ok || strings.Contains(expression, "TZ=") {
		return time.Time{}, fmt.Errorf("the cron expression %q must not contain @every or a time zone", expression)
	}
	schedule := *spec
	schedule.MaxSearchYears = 41 // February 29 on a certain weekday may be 40 years away
	// In other zones, the library skips a day without midnight, and hangs at a missing day.
	schedule.Location = time.UTC
	var next time.Time
	matchesEveryHour := schedule.Hour&allHours == allHours
	if matchesEveryHour {
		next = nextWallClockMatch(&schedule, location, after)
	} else {
		// In a repeated hour, the first instant of a match may be past. That tick has run already.
		for local := localTime(after, location); !local.IsZero() && !next.After(after); {
			local = schedule.Next(local)
			next = firstInstant(local, location)
		}
	}
	if !next.After(after) {
		return time.Time{}, fmt.Errorf("the cron expression %q matches no day", expression)
	}
	return next, nil
}

// nextWallClockMatch returns the first instant after the given one at which the clocks of a zone show a
// time of the schedule, or the zero time. It searches each period with a constant offset in turn.
func nextWallClockMatch(schedule *cron.SpecSchedule, zone *time.Location, after time.Time) time.Time {
	limit := after.AddDate(schedule.MaxSearchYears, 0, 0) // each match may fall into a gap
	for from := after.Add(time.Nanosecond); from.Before(limit); {
		local := localTime(from, zone)
		match := schedule.Next(local.Add(-time.Nanosecond))
		if match.IsZero() {
			break
		}
		next := from.Add(match.Sub(local))
		end := nextTransition(from, zone)
		if end.IsZero() || next.Before(end) {
			return next.In(after.Location())
		}
		from = end
	}
	return time.Time{}
}

// nextTransition returns a time after t until which a zone keeps its offset, or the zero time if
// it keeps it for ever.
func nextTransition(t time.Time, zone *time.Location) time.Time {
	_, end := t.In(zone).ZoneBounds()
	if !end.IsZero() && !end.After(t) {
		// ZoneBounds is wrong on December 31 of a leap year after the zone's last listed
		// transition.
		return t.Add(24 * time.Hour)
	}
	return end
}

// localTime returns what the clocks of a zone show at t, as a time in UTC.
func localTime(t time.Time, zone *time.Location) time.Time {
	_, offset := t.In(zone).Zone()
	return t.UTC().Add(time.Duration(offset) * time.Second)
}

// firstInstant converts a wall-clock time of a zone, written as a time in UTC, to the first
// instant at which the zone's clocks show that time or a later one.
func firstInstant(local time.Time, zone *time.Location) time.Time {
	for t := local.Add(-24 * time.Hour); ; { // no zone is that far ahead of UTC
		end := nextTransition(t, zone)
		t = t.Add(max(local.Sub(localTime(t, zone)), 0))
		if end.IsZero() || t.Before(end) {
			return t
		}
		t = end
	}
}

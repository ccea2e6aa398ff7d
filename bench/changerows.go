package main

import "slices"

const (
	allChangesPart     = "change KEYS/3 DIR grow,shrink,replace CALLS " + shipped
	largeChangesPart   = "change KEYS DIR grow,shrink CALLS " + shipped
	overloadChangePart = "change KEYS/3 DIR shrink overload " + shipped
	thirdChangePart    = "change KEYS/3 DIR replace third " + shipped
)

// changeRows returns the rows about changes of members under calls.
func changeRows() []row {
	return slices.Concat(
		changeGroup("baseline", "12 minutes", 3, slices.Concat(
			baselineRows(grow, "growing from 3 to 6 members with 100,000 keys, under 500 calls a second", 175),
			baselineRows(shrink, "shrinking from 6 to 3 members with 100,000 keys, under 500 calls a second", 640),
			baselineRows(replace, "replacing a member", 260))),
		changeGroup("large", "12 minutes", 3, []row{
			timeRow("grow/time", "growing with 300,000 keys, under 500 calls a second", largeChangesPart, "grow/"),
			succeededRow("grow/calls", largeChangesPart, grow),
			timeRow("shrink/time", "shrinking back", largeChangesPart, "shrink/"),
			succeededRow("shrink/calls", largeChangesPart, shrink),
		}),
		changeGroup("overload", "3 minutes", 1, []row{
			{name: "time", what: "shrinking with 100,000 keys, under calls at three times the capacity", unit: "s", less: true,
				ours: source{overloadChangePart, "shrink/took"}, beside: "limit", wanted: changeTimeout.Seconds(), target: 1},
		}),
		changeGroup("third", "2 minutes", 1, []row{
			{name: "p99", what: "p99 during a replacement, under calls that take a third of the machine", unit: "ms", less: true,
				ours: source{thirdChangePart, "replace/p99"}, beside: "the minute before",
				theirs: source{thirdChangePart, "replace/before"}, target: 1.0 / 3},
			succeededRow("calls", thirdChangePart, replace),
		}))
}

// changeGroup completes rows that are measured together.
func changeGroup(name, slow string, rounds int, rows []row) []row {
	for i := range rows {
		rows[i].name = "change/" + name + "/" + rows[i].name
		rows[i].slow = slow
		rows[i].slowRounds = rounds
	}
	return rows
}

// baselineRows returns the rows of one change in allChangesPart. It should write at most writtenMB.
func baselineRows(c change, what string, writtenMB float64) []row {
	value := func(name string) source { return source{allChangesPart, c.name + "/" + name} }
	return []row{
		timeRow(c.name+"/time", what, allChangesPart, c.name+"/"),
		{name: c.name + "/p99", what: "p99 of the calls meanwhile", unit: "ms", less: true, ours: value("p99"),
			beside: "before", theirs: value("before")},
		{name: c.name + "/slow", what: "calls that took more than 10 ms", unit: "calls", less: true, ours: value("slow"),
			beside: "1% of the calls", theirs: value("hundredth")},
		countRow(c.name+"/written", "written to disk by all members, with the compactions that follow", "MB", value("written"), writtenMB),
		succeededRow(c.name+"/calls", allChangesPart, c),
	}
}

func succeededRow(name, part string, c change) row {
	return row{name: name, what: "calls that have succeeded, in the worst round", unit: "calls", worst: true,
		ours: source{part, c.name + "/succeeded"}, beside: "calls made", theirs: source{part, c.name + "/made"}, target: 1}
}

package main

import "slices"

// The defaults of the flags --keys and --calls.
const (
	moveKeys           = 300_000
	moveCallsPerSecond = 500
)

const (
	replacePart  = "change KEYS DIR replace 0"
	busyPart     = "change KEYS DIR replace CALLS"
	resizePart   = "change KEYS DIR resize CALLS"
	restartPart  = "restart KEYS DIR"
	snapshotPart = "snapshot KEYS DIR"
	restorePart  = "restore KEYS DIR"
	moveFloor    = "store-floor KEYS DIR move"
	baselineName = "commit " + baselineCommit
	// restoreDivisor reduces the keys of restorePart, so that baselineCommit needs only about a minute.
	restoreDivisor = 10
)

// moveRows returns the rows about moving, comparing and saving the keys of durable members.
func moveRows() []row {
	rows := slices.Concat([]row{
		countRow("replace/reads", "one of three members with 300,000 keys is replaced: records read for each moved one",
			"records", source{replacePart, "replace/reads"}, 1.5),
		countRow("replace/written", "bytes written to disk for each moved one",
			"bytes", source{replacePart, "replace/written"}, 1.5),
		countRow("replace/wire", "bytes of transfers for each moved one", "bytes", source{replacePart, "replace/wire"}, 1.3),
		processorRow("replace", source{replacePart, "replace/processor"}, moveFloor),
		{name: "replace/rate", what: "keys moved, from the command until the old member has left", unit: "keys/s",
			ours: source{replacePart, "replace/rate"}, beside: "floor: a plain copy", theirs: source{moveFloor, "rate"}},
		timeRow("replace", "duration of the replacement", replacePart, "replace"),
		timeRow("busy", "duration of the replacement under 500 calls a second", busyPart, "replace"),
	},
		callRows("busy", busyPart, "replace"),
		resizeRows("grow", "duration of growing from 3 to 6 members under 500 calls a second"),
		resizeRows("shrink", "duration of shrinking back"),
		[]row{
			countRow("restart/reads", "a member is killed and restarted: records read for each of its keys",
				"records", source{restartPart, "reads"}, 1.2),
			processorRow("restart", source{restartPart, "processor"}, "store-floor KEYS DIR scan"),
			countRow("snapshot/reads", "a snapshot is saved: records read for each key",
				"records", source{snapshotPart, "reads"}, 1.5),
			processorRow("snapshot", source{snapshotPart, "processor"}, "store-floor KEYS DIR save"),
			countRow("snapshot/since", "an incremental snapshot after 0.1% of the keys have changed: records read for each key",
				"records", source{snapshotPart, "since"}, 0.1),
			loadRow("import", "30,000 keys are imported into an empty cluster"),
			loadRow("restore", "their snapshot is restored in an empty cluster"),
		})
	for i := range rows {
		rows[i].name = "move/" + rows[i].name
		rows[i].slow = "10 minutes, with all of move"
	}
	return append(rows,
		row{name: "move-long/baseline", what: "duration of the replacement under 500 calls a second", unit: "s", less: true,
			ours: source{busyPart, "replace/took"}, beside: baselineName,
			theirs: source{busyPart + " " + baselineCommit, "replace/took"}, target: 1 / 0.15, slow: "10 minutes"},
		row{name: "move-long/3m", what: "a replacement with 3 million keys: processor time for each", unit: "µs", less: true,
			ours: source{"change 3000000 DIR replace 0", "replace/processor"}, beside: "with 300,000 keys",
			theirs: source{replacePart, "replace/processor"}, target: 1 / 1.5, slow: "10 minutes"})
}

func countRow(name, what, unit string, ours source, limit float64) row {
	return row{name: name, what: what, unit: unit, less: true, ours: ours, beside: wantedName, wanted: limit, target: 1}
}

func processorRow(name string, ours source, floor string) row {
	return row{name: name + "/processor", what: "processor time of all processes for each key", unit: "µs", less: true,
		ours: ours, beside: floorName, theirs: source{floor, "processor"}, target: 1.0 / 8}
}

func timeRow(name, what, part, change string) row {
	return row{name: name + "/time", what: what + "; the ratio should also be at most 2", unit: "s", less: true,
		ours: source{part, change + "/took"}, beside: "plan", theirs: source{part, change + "/planned"}, target: 0.5}
}

func loadRow(name, what string) row {
	return row{name: name, what: what, unit: "keys/s", ours: source{restorePart, name},
		beside: baselineName, theirs: source{restorePart + " " + baselineCommit, name}, target: 5}
}

func callRows(name, part, change string) []row {
	value := func(name string) source { return source{part, change + "/" + name} }
	return []row{
		{name: name + "/calls", what: "calls that have succeeded", unit: "calls",
			ours: value("succeeded"), beside: "calls made", theirs: value("made"), target: 1},
		{name: name + "/p99", what: "their p99 during the change", unit: "ms", less: true,
			ours: value("p99"), beside: "before the change", theirs: value("before"), target: 1.0 / 3},
		countRow(name+"/longest", "the longest of them", "ms", value("longest"), 50),
	}
}

func resizeRows(change, what string) []row {
	return slices.Concat([]row{timeRow(change, what, resizePart, change)}, callRows(change, resizePart, change), []row{
		{name: change + "/reads", what: "records read for each moved one, with those of the calls", unit: "records",
			less: true, ours: source{resizePart, change + "/reads"}, beside: "minimum", wanted: 1},
		{name: change + "/written", what: "the same for bytes written to disk", unit: "bytes",
			less: true, ours: source{resizePart, change + "/written"}, beside: "minimum", wanted: 1},
	})
}

package main

// The defaults of the flags --keys and --calls.
const (
	moveKeys           = 300_000
	moveCallsPerSecond = 500
)

const (
	replacePart  = "replace KEYS DIR"
	restartPart  = "restart KEYS DIR"
	snapshotPart = "snapshot KEYS DIR"
	restorePart  = "restore KEYS DIR"
	tenfoldPart  = "replace KEYS*10 DIR"
	moveFloor    = "store-floor KEYS DIR move"
	// restoreDivisor reduces the keys of restorePart, because each is written by a call.
	restoreDivisor = 10
)

// moveRows returns the rows about moving, comparing and saving the keys of durable members, and changeRows.
func moveRows() []row {
	rows := []row{
		countRow("replace/reads", "one of three members with 300,000 keys is replaced: records read for each moved one",
			"records", source{replacePart, "reads"}, 1.5),
		countRow("replace/written", "bytes written to disk for each moved one",
			"bytes", source{replacePart, "written"}, 1.5),
		countRow("replace/wire", "bytes of transfers for each moved one", "bytes", source{replacePart, "wire"}, 1.3),
		processorRow("replace", source{replacePart, "processor"}, moveFloor),
		{name: "replace/rate", what: "keys moved while one of three members with 300,000 keys is replaced", unit: "keys/s",
			ours: source{replacePart, "rate"}, beside: "a plain copy", theirs: source{moveFloor, "rate"}},
		timeRow("replace/time", "duration of the replacement", replacePart, ""),
		countRow("restart/reads", "a member is killed and restarted: records read for each of its keys",
			"records", source{restartPart, "reads"}, 1.2),
		processorRow("restart", source{restartPart, "processor"}, "store-floor KEYS DIR scan"),
		countRow("snapshot/reads", "a snapshot is saved: records read for each key",
			"records", source{snapshotPart, "reads"}, 1.5),
		processorRow("snapshot", source{snapshotPart, "processor"}, "store-floor KEYS DIR save"),
		countRow("snapshot/since", "an incremental snapshot after 0.1% of the keys have changed: records read for each key",
			"records", source{snapshotPart, "since"}, 0.1),
		{name: "snapshot/unchanged", what: "an incremental snapshot of 300,000 keys without changes: processor time for each key " +
			"of the command, and of all members while it runs",
			unit: "µs", less: true, ours: source{snapshotPart, "unchanged"},
			beside: "a full one", theirs: source{snapshotPart, "processor"}, target: 10},
		{name: "snapshot/unchanged/bytes", what: "the size of its file", unit: "bytes", less: true,
			ours: source{snapshotPart, "unchanged-bytes"}, beside: "a full one", theirs: source{snapshotPart, "bytes"}, target: 10},
		loadRow("import", "30,000 keys are imported into an empty cluster"),
		loadRow("restore", "their snapshot is restored in an empty cluster"),
	}
	for i := range rows {
		rows[i].name = "move/" + rows[i].name
		rows[i].slow = "6 minutes, with all of move"
	}
	rows = append(rows,
		row{name: "move-long/3m", what: "a replacement with 3 million keys: processor time for each", unit: "µs", less: true,
			ours: source{tenfoldPart, "processor"}, beside: "with 300,000 keys",
			theirs: source{replacePart, "processor"}, target: 1 / 1.3, slow: "10 minutes"},
		row{name: "move-long/3m/rate", what: "keys moved meanwhile", unit: "keys/s",
			ours: source{tenfoldPart, "rate"}, beside: "with 300,000 keys",
			theirs: source{replacePart, "rate"}, target: 1 / 1.3, slow: "10 minutes"},
		row{name: "move-long/distant", what: "a replacement with 300,000 keys and a round trip of 30 ms", unit: "s", less: true,
			ours: source{"distant KEYS DIR 30ms " + shipped, "took"}, beside: "without a delay",
			theirs: source{"distant KEYS DIR 0s " + shipped, "took"}, target: 1 / 1.5, slow: "2 minutes"})
	return append(rows, changeRows()...)
}

func countRow(name, what, unit string, ours source, limit float64) row {
	return row{name: name, what: what, unit: unit, less: true, ours: ours, beside: wantedName, wanted: limit, target: 1}
}

func processorRow(name string, ours source, floor string) row {
	return row{name: name + "/processor", what: "processor time of all processes for each key", unit: "µs", less: true,
		ours: ours, beside: floorName, theirs: source{floor, "processor"}, target: 1.0 / 8}
}

// timeRow compares a duration with that of the plan. A ratio above 2 is a miss too. prefix begins the
// names of the part's values.
func timeRow(name, what, part, prefix string) row {
	return row{name: name, what: what, unit: "s", less: true,
		ours: source{part, prefix + "took"}, beside: "plan", theirs: source{part, prefix + "planned"}, target: 0.5}
}

func loadRow(name, what string) row {
	return row{name: name, what: what, unit: "keys/s", ours: source{restorePart, name},
		beside: "writes of hot keys", theirs: source{"durable 256 DIR", "rate"}}
}

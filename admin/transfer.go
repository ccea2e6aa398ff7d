package admin

// ImportOptions configure chainmail.Admin.Import. The zero value reads JSON Lines as an export writes
// them, and keeps the keys that exist.
type ImportOptions struct {
	CSV       bool   // the input is CSV, whose header names the fields of the state
	KeyColumn string // the column with the keys; default "_key". It implies CSV.
	Overwrite bool   // also replace the keys that exist
	DryRun    bool   // only check the input
}

// Imported is the result of an import. After a dry run, the counts are 0.
type Imported struct {
	Keys    int // states that were stored
	Entries int // that were appended to logs
	Kept    int // keys that existed, and were not replaced
	Expired int // keys that were skipped, because their time has passed
	// Notes says what was skipped or assumed in a CSV file, such as a time zone. Show it to whoever made the file.
	Notes []string
}

// ExportOptions configure chainmail.Admin.Export. The zero value writes all keys as JSON Lines.
type ExportOptions struct {
	CSV    bool   // write CSV, with a column for each field of the state
	Prefix string // only the keys that begin with it
}

// Exported is the result of an export.
type Exported struct {
	Keys    int
	Entries int // of the keys' logs
}

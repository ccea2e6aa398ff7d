package admin

// ImportOptions configure chainmail.Admin.Import. The zero value reads JSON Lines as an export writes
// them, and keeps the keys that exist.
type ImportOptions struct {
	CSV bool // the input is CSV, whose header names the fields of the state
	// KeyColumn is the column with the keys, or its number from 1; default "_key". It implies CSV, unless the input
	// begins with {. Each JSON object then has the fields of a state, and this one has its key.
	KeyColumn string
	Overwrite bool // also replace the keys that exist
	DryRun    bool // only check the input

	Encoding  string   // of the input, such as "windows-1252"; default UTF-8, or UTF-16 with a byte order mark
	Header    []string // the names of the columns, if the input has no header. It implies CSV.
	Columns   []string // read only these beside the key; default all
	Null      []string // the words for no value, such as "NULL"
	Separator string   // between cells: ",", ";", "|" or "\t"; by default it is found. It implies CSV.
	Decimal   string   // the decimal mark, "." or ","; by default, a column with "1.234" must show which it has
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
	CSV     bool   // write CSV, with a column for each field of the state
	Prefix  string // only the keys that begin with it
	After   string // continue after this key, the last whole one of an export in the same order
	ByToken bool   // in the order of actor.Type.Scan, which is faster for a large type; by default sorted by key
	// NoFormulaGuard writes CSV for a database, without the apostrophe before text that a spreadsheet would run as a
	// formula. The column of the keys is then "_id".
	NoFormulaGuard bool
}

// Exported is the result of an export.
type Exported struct {
	Keys    int
	Entries int // of the keys' logs
}

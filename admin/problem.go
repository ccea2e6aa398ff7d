package admin

// StatusProblem is something that is wrong or unusual in a cluster, with its remedy. The texts are
// for people, and may change in any release.
type StatusProblem struct {
	Level string `json:"level"`          // LevelBad, LevelWarning or LevelNotice
	Text  string `json:"text"`           // begins with a word in lower case, never with an ID
	Next  string `json:"next,omitempty"` // what to do about it; "" if it ends by itself
	// IsOfBackups is set for a problem of the scheduled backups, which keeps no member from serving.
	IsOfBackups bool `json:"of_backups,omitempty"`
}

// The levels of a StatusProblem, the most urgent first.
const (
	LevelBad     = "bad"     // calls or changes may fail now
	LevelWarning = "warning" // calls are served, but the cluster is less safe than it should be
	LevelNotice  = "notice"  // the cluster is healthy all the same
)

// IsNotice reports whether the cluster is healthy in spite of p.
func (p StatusProblem) IsNotice() bool { return p.Level == LevelNotice }

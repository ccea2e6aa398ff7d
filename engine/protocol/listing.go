package protocol

// Listing is one batch of a paginated list of the copies that a member holds, sorted by name.
type Listing struct {
	Copies []ListedCopy
	Next   string // if More is true, the next CopyQuery.After
	More   bool
	// IsPartial reports that some copies of the type are not in the secondary index yet.
	IsPartial bool
	FillState
}

// ListedCopy is one copy in a listing.
type ListedCopy struct {
	Name  string // of its entry in the index; see Index.KeyOf
	Stamp Stamp
	Bytes int    // of its pages
	Pages []Page // nil if another member is to send them, see Core.Copies
}

// FillState describes for which keys a member has complete data and so counts in quorums.
type FillState struct {
	Version uint64 // placement version that this applies to; 0: the member counts for no key
	Holds   bool   // it has all keys of its ranges on Base
	Gained  bool   // it has all keys that it gains in the active step
}

// And merges two shards' reports of which keys they have complete data for, into one for the
// member. A flag is true if it is true in both. If the versions differ, the result is the zero
// FillState.
func (s FillState) And(o FillState) FillState {
	if s.Version != o.Version {
		return FillState{}
	}
	return FillState{s.Version, s.Holds && o.Holds, s.Gained && o.Gained}
}

// CopyQuery selects which of a member's copies Core.Copies lists: by index, actor type and range
// of names.
type CopyQuery struct {
	Index  Index // ByName, Pending, DeadLetters, Erased or ByTerm
	Type   string
	Prefix string // of the names; for ByTerm, the name of a secondary index and a slash
	Mark   string // for ByTerm, the mark in an IndexSet without which a copy makes the listing partial
	After  string // only names that come after this one
	Before string // unless it is "", only names that come before this one
	Limit  int
	// Direction is the order of the listing, to which After and Before refer. Backward needs an
	// After that begins with Prefix.
	Direction Direction
	// Without names the members that do not take part in the listing. Every other replica lists a
	// key, but only the first of them includes its pages.
	Without []string
}

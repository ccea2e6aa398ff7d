package admin

// ListQuery selects the keys of an actor type that chainmail.Node.List returns, one page at a
// time.
type ListQuery struct {
	Type   string // the actor type
	Prefix string // only keys that begin with it
	After  string // only keys after this one
	Limit  int    // maximum number of keys on a page; a value below 1 means 1

	Member string // only keys that this member owns; "": all
	// Backup includes everything that chainmail.Admin.Restore needs: undelivered messages, the
	// outcomes of idempotency keys, and the deleted keys that still have messages. Only a snapshot also has
	// the outcomes of other deleted keys.
	Backup bool
}

// SnapshotQuery selects the keys that chainmail.Admin.ReadSnapshot returns, one page at a time.
type SnapshotQuery struct {
	// Snapshot is a result of chainmail.Admin.BeginSnapshot. The keys of all pages with the same
	// Snapshot agree on which durable messages have been sent and have run. With 0, they may not.
	Snapshot uint64
	Types    []string       // the actor types; none: all that the member knows of, and OutcomeRecords
	From     SnapshotCursor // zero, or the Next of the previous page
	Limit    int            // about how many copies of each member a page covers; 0: as many as fit
}

// SnapshotPage is one page of a snapshot. Its keys are in the order of their tokens.
type SnapshotPage struct {
	Keys []SavedKey
	More bool           // another page follows, which may be empty
	Next SnapshotCursor // with More: the From of that page
}

// SnapshotCursor is a place between the keys of a snapshot, which are ordered by token, then by type
// and key. It is after the key that it names, or before all keys of Token if it names none.
type SnapshotCursor struct {
	Token     uint64
	Type, Key string
}

// SavedKey is a key in a snapshot, with everything that chainmail.Admin.Restore needs.
type SavedKey struct {
	Type, Key string
	Pages     map[string][]byte // its state and its undelivered messages, by page name
}

// ListPage is one page of a list of keys, sorted by key.
type ListPage struct {
	Items []Item `json:"items"`
	More  bool   `json:"more"` // there are more keys after the last item
}

// Item is one key in a listing, with its state.
type Item struct {
	Key    string            `json:"key"`
	Member string            `json:"member"` // the owner of the key; "" if it has none now
	Stamp  string            `json:"stamp"`  // stamp of the state, formatted as in rpc.Result
	Pages  map[string][]byte `json:"pages"`  // the key's state, by page name
}

// IndexStatus reports how far a secondary index has been built. It counts copies, so a key counts
// once for each replica.
type IndexStatus struct {
	Type      string   `json:"type"`
	Index     string   `json:"index"`
	Unique    bool     `json:"unique"`
	Indexed   int      `json:"indexed"`
	Unindexed int      `json:"unindexed"`            // the index is ready once this is 0
	Failed    int      `json:"failed,omitempty"`     // of Indexed: queries may miss them, or their unique value is a duplicate
	Problem   string   `json:"problem,omitempty"`    // names one of the failed or unindexed keys, and the reason
	MissingOn []string `json:"missing_on,omitempty"` // members whose program lacks the index; the build waits for them
	Excluded  []string `json:"excluded,omitempty"`   // members that lack this enforced index, and so own no keys
	Silent    []string `json:"silent,omitempty"`     // members that did not answer, and whose copies are not counted
}

// Location is the place of a key on the ring: its range, its owner and its replicas.
type Location struct {
	Type        string   `json:"type"`
	Key         string   `json:"key"`
	Version     uint64   `json:"version"`         // of the placement
	Stage       string   `json:"stage"`           // of the active step: "stable", "copy" or "switch"
	Token       string   `json:"token"`           // the key's position on the ring, as 16 hexadecimal digits
	Range       string   `json:"range"`           // the range that contains Token, as (lo,hi]
	Owner       string   `json:"owner"`           // ID of the member that runs the key; "" if no replica is eligible
	Destination string   `json:"destination"`     // the owner after the active step
	Replicas    []string `json:"replicas"`        // IDs of the members that store the key
	Next        []string `json:"next_replicas"`   // the replicas after the active step
	Target      []string `json:"target_replicas"` // the replicas after the running change
}

// Explanation is one member's view of a key, including the reason if calls to the key are blocked there.
type Explanation struct {
	Member      string   `json:"member"`          // ID of the member whose view this is
	Error       string   `json:"error,omitempty"` // why the member did not answer; its copy is unknown then
	Version     uint64   `json:"version"`         // of the member's placement
	Stage       string   `json:"stage"`           // of the active step: "stable", "copy" or "switch"
	Owner       string   `json:"owner"`           // "" if no replica is eligible
	Destination string   `json:"destination"`     // the owner after the active step
	Replicas    []string `json:"replicas"`        // IDs of the members that store the key
	Next        []string `json:"next_replicas"`   // the replicas after the active step
	Promised    string   `json:"promised"`        // the highest epoch promised, as version.number@member; "" if none
	Stamp       string   `json:"stamp"`           // of the member's copy; "" if it has none
	Pages       int      `json:"pages"`           // number of pages in the member's copy
	Filled      bool     `json:"filled"`          // the member has filled the key, so it counts in quorums
	Activation  string   `json:"activation"`      // "releasing", "preparing" or "active"; "" if the member has no activation
	Waiting     int      `json:"waiting"`         // messages in the activation's mailbox
	Why         string   `json:"why"`             // what the key waits for; "" for nothing
	Blocked     bool     `json:"blocked"`         // it waits for an owner or for replicas, and not for its handler
}

// Restored tells what restoring one key from a backup did: whether its state was written, and if
// not, why.
type Restored byte

// The values of Restored.
const (
	RestoreWritten Restored = iota + 1 // the key has the given state now
	RestoreSame                        // it had that state already
	RestoreKept                        // it has a different state, which was kept because overwrite is false
	RestoreSkipped                     // it is a claim of a unique index, which is rebuilt from the indexed keys
)

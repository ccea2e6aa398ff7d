// Package raw has the queries and answers with which a member lists and saves keys as their stored
// pages. The names and contents of pages are no part of the API, so applications never see them.
package raw

// ListQuery selects the keys of an actor type, one page at a time.
type ListQuery struct {
	Type   string // the actor type
	Prefix string // only keys that begin with it
	After  string // only keys after this one
	Limit  int    // maximum number of keys on a page; a value below 1 means 1

	Member string // only keys that this member owns; "": all
	// Backup includes everything that a restore needs: undelivered messages, the outcomes of
	// idempotency keys, and the deleted keys that still have messages. Only a snapshot also has the
	// outcomes of other deleted keys.
	Backup bool
}

// ListPage is one page of a list of keys, sorted by key.
type ListPage struct {
	Items []Item
	More  bool // there are more keys after the last item
	// NextToken is where a listing by token continues, if the page has More but no Items.
	NextToken uint64
}

// Item is one key in a listing, with its state.
type Item struct {
	Key    string
	Member string            // the owner of the key; "" if it has none now
	Stamp  string            // stamp of the state, formatted as in rpc.Result
	Pages  map[string][]byte // the key's state, by page name
}

// SnapshotQuery selects the keys of a snapshot, one page at a time.
type SnapshotQuery struct {
	// Snapshot is a result of member.Self.BeginSnapshot. The keys of all pages with the same
	// Snapshot agree on which durable messages have been sent and have run. With 0, they may not.
	Snapshot uint64
	Types    []string       // the actor types; none: all that the member knows of, and outcome records
	From     SnapshotCursor // zero, or the Next of the previous page
	Limit    int            // about how many copies of each member a page covers; 0: as many as fit
}

// SnapshotPage is one page of a snapshot. Its keys are in the order of their tokens.
type SnapshotPage struct {
	Keys []SavedKey
	More bool           // another page follows, which may be empty
	Next SnapshotCursor // with More: the From of that page
}

// SnapshotCursor is a place between the keys of a snapshot, which are ordered by token, then by
// type and key. It is after the key that it names, or before all keys of Token if it names none.
type SnapshotCursor struct {
	Token     uint64
	Type, Key string
}

// SavedKey is a key in a snapshot, with everything that a restore needs.
type SavedKey struct {
	Type, Key string
	Pages     map[string][]byte // its state and its undelivered messages, by page name
}

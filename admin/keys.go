package admin

// ListQuery selects the keys of a listing.
type ListQuery struct {
	Type   string
	Prefix string // only keys that begin with it
	After  string // only keys after this one
	Limit  int    // maximum number of keys on a page

	Member string // only keys that this member owns; "": all
	Backup bool   // include everything that Admin.Restore needs, such as each key's dedup table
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
	Pages  map[string][]byte `json:"pages"`  // the key's state
}

// Location is the place of a key on the ring: its range, its owner and its replicas.
type Location struct {
	Type        string   `json:"type"`
	Key         string   `json:"key"`
	Version     uint64   `json:"version"`
	Stage       string   `json:"stage"`
	Token       string   `json:"token"`
	Range       string   `json:"range"`
	Owner       string   `json:"owner"`
	Destination string   `json:"destination"`
	Replicas    []string `json:"replicas"`
	Next        []string `json:"next_replicas"`
	Target      []string `json:"target_replicas"` // the replicas after the running change
}

// Explanation is one member's view of a key, including the reason if calls to the key are blocked there.
type Explanation struct {
	Member      string   `json:"member"`
	Error       string   `json:"error,omitempty"` // why the member did not answer; its copy is unknown then
	Version     uint64   `json:"version"`         // of the member's placement
	Stage       string   `json:"stage"`
	Owner       string   `json:"owner"`       // "" if no replica is eligible
	Destination string   `json:"destination"` // the owner after the active step
	Replicas    []string `json:"replicas"`
	Next        []string `json:"next_replicas"` // the replicas after the active step
	Promised    string   `json:"promised"`      // the highest epoch that the member has promised, as version.number@member; "" if none
	Stamp       string   `json:"stamp"`         // of the member's copy; "" if it has none
	Pages       int      `json:"pages"`
	Filled      bool     `json:"filled"`     // the member has filled the key, so it counts in quorums
	Activation  string   `json:"activation"` // "releasing", "preparing" or "active"; "" if the member has no activation
	Waiting     int      `json:"waiting"`    // messages in the activation's mailbox
	Why         string   `json:"why"`        // what the key waits for; "" for nothing
}

// Restored is the result of restoring one key.
type Restored byte

// The values of Restored.
const (
	RestoreWritten Restored = iota + 1 // the key has the given state now
	RestoreSame                        // it had that state already
	RestoreKept                        // it has a different state, which was kept because overwrite is false
)

package admin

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
	Excluded  []string `json:"excluded,omitempty"`   // members that own no keys, because they lack it or find other values
	Silent    []string `json:"silent,omitempty"`     // members whose copies are not counted: silent, or with a full disk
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

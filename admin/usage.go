package admin

// Usage shows how the work and the data of a cluster are spread over its members.
type Usage struct {
	Members []MemberUsage `json:"members"` // those that hold keys or are about to, sorted by ID
}

// MemberUsage is the work that one member does as an owner, and the data that it stores as a replica.
type MemberUsage struct {
	ID    string `json:"id"`
	Error string `json:"error,omitempty"` // why it has not answered; only Owns and Holds are set then
	Work

	Owns       Share `json:"owns"`        // of the ring; see MemberShares
	Holds      Share `json:"holds"`       // of the ring; see MemberShares
	LoadShare  Share `json:"load_share"`  // of the Load of all members; Fair is 0 if it should own no keys
	BytesShare Share `json:"bytes_share"` // of the bytes of all members' Types

	// Bytes estimates the size of all its records, without compression. What Types do not account for
	// is the outcomes of idempotency keys, tombstones and metadata.
	Bytes     int64 `json:"bytes"`
	DiskBytes int64 `json:"disk_bytes"` // size of the store's files
	FreeBytes int64 `json:"free_bytes"` // free space of their file system

	Types []TypeUsage `json:"types"` // sorted by name
	Hot   []HotKey    `json:"hot"`   // keys that it owns, the busiest first
	Large []LargeKey  `json:"large"` // copies of more than 4 KiB, the largest first
}

// Work describes the messages that have run in the last 10 to 20 seconds.
type Work struct {
	Rate        float64 `json:"per_second"`   // messages per second
	HandlerTime float64 `json:"handler_time"` // seconds per second, so the mean number of handlers that run
	// Load estimates the seconds per second that the messages take. Unlike HandlerTime, it includes the cost
	// of a call, and does not grow when the handlers of one member wait for each other. It is not processor
	// time: handlers that wait for I/O count too. See docs/operate/load.md.
	Load float64 `json:"load"`
}

// TypeUsage is the part of a MemberUsage that belongs to one actor type.
type TypeUsage struct {
	Type string `json:"type"`
	Work
	Keys  int   `json:"keys"`  // copies that have a state
	Bytes int64 `json:"bytes"` // size of these states
}

// HotKey is a key that causes much work. See Work for its numbers.
type HotKey struct {
	Type        string  `json:"type"`
	Key         string  `json:"key"`
	Member      string  `json:"member"` // its owner
	Rate        float64 `json:"per_second"`
	HandlerTime float64 `json:"handler_time"`
	Load        float64 `json:"load"`
}

// LargeKey is a key with a large state.
type LargeKey struct {
	Type  string `json:"type"`
	Key   string `json:"key"`
	Bytes int64  `json:"bytes"`
}

// Share is a member's fraction of something, beside the fraction that its weight and its zone call for.
type Share struct {
	Actual float64 `json:"actual"`
	Fair   float64 `json:"fair"`
}

// Ratio returns Actual as a multiple of Fair, or 0 if Fair is 0.
func (s Share) Ratio() float64 {
	if s.Fair == 0 {
		return 0
	}
	return s.Actual / s.Fair
}

// MemberShares are the parts of the ring that fall to a member.
type MemberShares struct {
	Owns  Share `json:"owns"`  // fraction of the keys of which it is the first replica
	Holds Share `json:"holds"` // fraction of the keys of which it has a copy, at the default replica count
}

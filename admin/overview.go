package admin

import (
	"time"
)

// Overview shows what the members of a cluster are doing now.
type Overview struct {
	At        time.Time       `json:"at"` // when the overview was made
	Members   []MemberStatus  `json:"members"`
	Ownership Ownership       `json:"ownership"`
	Change    *ChangeProgress `json:"change,omitempty"` // the running change
	Load      []CallInterval  `json:"load"`             // calls of the last hour, as far as measured, newest first
	Hot       []HotKey        `json:"hot"`              // keys that cause the most work, the busiest first
	Usage     Usage           `json:"usage"`            // with at most three hot and three large keys for each member
	Late      []SlowKey       `json:"late"`             // keys with slow pending calls, the oldest call first
	Blocked   []BlockedKey    `json:"blocked"`          // some keys whose calls fail or wait now because of the cluster
	Events    []Event         `json:"events"`           // events seen by the reporting member, the newest first
}

// Ownership shows which members own the token space, sampled in equal parts.
type Ownership struct {
	Members []string `json:"members"`        // member IDs
	Owners  []int    `json:"owners"`         // the owner of each part, as an index into Members; -1: none
	Then    []int    `json:"then,omitempty"` // the owners after the running change
}

// CallInterval summarizes calls from local callers and clients, over all members. The intervals of
// the last 5 minutes have 5 s, and earlier ones a minute. P50 and P99 are capped at 5 s, so that value
// means 5 s or more.
type CallInterval struct {
	Began time.Time `json:"began"` // it ends where the next newer one begins
	Calls uint64    `json:"calls"`
	// Failed counts the calls that the cluster did not serve, even if a client's retry succeeded. It
	// excludes application errors.
	Failed uint64        `json:"failed"`
	Rate   float64       `json:"per_second"` // calls per second
	P50    time.Duration `json:"p50_ns"`     // median latency
	P99    time.Duration `json:"p99_ns"`     // 99th percentile of the latency
}

// SlowKey is a key with calls that have been pending for a long time.
type SlowKey struct {
	Type  string        `json:"type"`
	Key   string        `json:"key"`
	Calls int           `json:"calls"`  // number of pending calls
	Age   time.Duration `json:"age_ns"` // of the oldest call
	Why   string        `json:"why"`    // what the calls are waiting for
}

// BlockedKey is a key that was called recently, and now lacks an owner or a quorum of its replicas.
type BlockedKey struct {
	Type string `json:"type"`
	Key  string `json:"key"`
	Why  string `json:"why"` // what the key is waiting for
}

// Event is something that happened in the cluster, as this member saw it.
type Event struct {
	Seq     uint64    `json:"seq"`     // sequence number; it starts at 1 each time the member starts
	At      time.Time `json:"at"`      // when it happened, even if this member applied the Raft entry later
	Version uint64    `json:"version"` // of the placement at that time
	Text    string    `json:"text"`
}

// Metric is a value that a member measures.
type Metric struct {
	Name, Help string            // as in Prometheus; names begin with chainmail_
	Labels     map[string]string // label values, by label name
	Value      float64           // unused if Histogram is set
	Counter    bool              // a counter: it only grows, and resets when the member restarts
	Histogram  *Histogram        // nil for a single value
}

// Histogram is a distribution of durations, in seconds.
type Histogram struct {
	Count   uint64             // number of observations
	Sum     float64            // sum of all observations
	Buckets map[float64]uint64 // cumulative counts, by inclusive upper bound
}

package admin

// PreferredOwner is a key for which a replica was chosen as its owner.
type PreferredOwner struct {
	Type   string `json:"type"`
	Key    string `json:"key"`    // abbreviated if it is long or not printable; SetOwner accepts that too
	Member string `json:"member"` // the chosen replica
	// Owner differs from Member while that is down, cordoned, or no longer a replica of the key.
	Owner string `json:"owner"`
	Why   string `json:"why,omitempty"` // the leader's reason; "" if an operator has named the member
}

// Placement tells which members hold and own the keys of a cluster. Every member derives it from the Raft log.
type Placement struct {
	ClusterID string
	Revision  uint64   // grows with each change of any field
	Version   uint64   // grows when quorums may change
	Members   []Member // sorted by ID; they include those that are not on the ring

	// Previous and Target are the rings before and after the running change. Base and Next are the rings
	// before and after its active step. All four are equal if no change is running.
	Previous, Base, Next, Target Ring

	Change *Change // the running change, or nil
	Step   *Step   // its active step, or nil between two steps

	Replicas map[string]int   // the replica count by actor type; that of "" is the default
	Cordoned []string         // IDs, sorted
	Owners   []PreferredOwner // the keys that an operator or the leader has moved
}

// Ring lists the members that hold keys, sorted by ID.
type Ring []RingMember

// IDs returns the IDs of the members.
func (r Ring) IDs() []string {
	ids := make([]string, len(r))
	for i, m := range r {
		ids[i] = m.ID
	}
	return ids
}

// RingMember is a member of a Ring.
type RingMember struct {
	ID, Zone string
	Weight   int
}

// Step is the active step of a change. In a swap, both Add and Remove are set.
type Step struct {
	Stage    string   // "copy" or "switch"
	Add      []string // IDs of the members that join the ring
	Remove   []string // IDs of the members that leave it
	Weight   *Weight  // a member's new weight
	Replicas *Count   // a new replica count
	Release  string   // ID of a removed member that has returned, and hands over its last keys
}

package admin

// PreferredOwner is a key for which a replica was chosen as its owner.
type PreferredOwner struct {
	Type   string `json:"type"`
	Key    string `json:"key"`    // cut after 100 bytes
	Member string `json:"member"` // the chosen replica
	// Owner differs from Member while that is down, cordoned, or no longer a replica of the key.
	Owner string `json:"owner"`
	Why   string `json:"why,omitempty"` // the leader's reason; "" if an operator has named the member
}

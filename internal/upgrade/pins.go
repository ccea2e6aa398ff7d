package upgrade

// OrderedPins is the cluster version from which Raft refuses a delayed report that a member has no
// pinned keys. An older member would apply it.
const OrderedPins = 2

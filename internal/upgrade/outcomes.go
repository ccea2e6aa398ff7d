package upgrade

// OutcomeBranches is the cluster version from which an actor moves outcomes to records on its own replicas,
// and tells them from those that a restore has undone. An older member would not find these records.
const OutcomeBranches = 2

// KeptTokens is the cluster version from which a deleted key keeps its last fencing token.
const KeptTokens = 2

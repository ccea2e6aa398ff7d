package upgrade

// AbandonedAttempts is the cluster version from which a run of a workflow stores the members on
// which its attempts may still run, and asks them before it compensates.
const AbandonedAttempts = 2

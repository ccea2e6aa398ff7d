package upgrade

// ClusterTime is the cluster version whose binaries keep the cluster time, and answer the request
// for it. Nothing is stored, so they ask each other before that version is final.
const ClusterTime = 2

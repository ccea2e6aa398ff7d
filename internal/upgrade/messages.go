package upgrade

// SetFieldHashes is the cluster version from which an outcome has a hash of the set fields of its
// message. An older member would take it for that of another program's type, and compare nothing.
const SetFieldHashes = 2

package upgrade

// Trials is the cluster version from which members report what their programs make of the stored
// states, and indexes are rebuilt. An older member would not know the marks of a numbered build.
const Trials = 2

// SharedClaims is the cluster version from which the claim of a unique value records that several keys
// have the value. An older member would free the value when the first of them gives it up.
const SharedClaims = 2

package upgrade

// Annotations is the cluster version from which a page may begin with what its codec would lose, such as
// the zone of a time. An older member could not decode that page.
const Annotations = 2

package upgrade

// This file names the cluster version of each change of a format. Writers compare with these.

// ImportedOutcomes is the cluster version from which calls look for the outcomes that a restore has
// imported from store format 7. An older member would run such a call again.
const ImportedOutcomes = 2

// OutcomeBranches is the cluster version from which an actor moves outcomes to records on its own replicas,
// and tells them from those that a restore has undone. An older member would not find these records.
const OutcomeBranches = 2

// KeptTokens is the cluster version from which a deleted key keeps its last fencing token.
const KeptTokens = 2

// SetFieldHashes is the cluster version from which an outcome has a hash of the set fields of its
// message. An older member would take it for that of another program's type, and compare nothing.
const SetFieldHashes = 2

// RetiredFields is the cluster version from which a stored message keeps each field that a program has
// had. The placement lists those that were gone before; see membership.Placement.IsRetired.
const RetiredFields = 2

// Annotations is the cluster version from which a page may begin with what its codec would lose, such as
// the zone of a time. An older member could not decode that page.
const Annotations = 2

// Trials is the cluster version from which members report what their programs make of the stored
// states, and indexes are rebuilt. An older member would not know the marks of a numbered build.
const Trials = 2

// SharedClaims is the cluster version from which the claim of a unique value records that several keys
// have the value. An older member would free the value when the first of them gives it up.
const SharedClaims = 2

// AbandonedAttempts is the cluster version from which a run of a workflow stores the members on
// which its attempts may still run, and asks them before it compensates.
const AbandonedAttempts = 2

// OrderedPins is the cluster version from which Raft refuses a delayed report that a member has no
// pinned keys. An older member would apply it.
const OrderedPins = 2

// ClusterTime is the cluster version whose binaries keep the cluster time, and answer the request
// for it. Nothing is stored, so they ask each other before that version is final.
const ClusterTime = 2

// Logs is the cluster version from which a key may have a log. An older member would delete the key,
// or let it expire, and leave the segments of its log behind.
const Logs = 3

// WatchDeltas is the cluster version from which a watcher asks for only the pages that have changed. An
// older owner would reject that request.
const WatchDeltas = 3

// DerivedCounts is the cluster version from which the claims and the log segments of a type follow its
// replica count. An older member would plan other steps for the same change.
const DerivedCounts = 3

// BucketDigests is the cluster version from which a snapshot file has an index, and an incremental one has
// whole buckets. An older binary could not restore it.
const BucketDigests = 4

// RestorePauses is the cluster version from which a restore pauses delivery only for its own keys. An older
// member would go on delivering to them.
const RestorePauses = 4

// Imports is the cluster version from which a key gets a whole state from an import, and a log may await
// imported entries. An older member would refuse that method, and would append to such a log.
const Imports = 4

// Erasure is the cluster version from which a key may be erased. An older member would not complete that.
const Erasure = 4

// LastingPlans is the cluster version from which a plan stays valid when a snapshot or a pause raises the
// placement version. An older member would reject the change that the others apply.
const LastingPlans = 4

// PackedSums is the cluster version from which a snapshot sends sums and fingerprints as bytes, and asks for the
// sums of many buckets at once. An older member would refuse such a request for a page.
const PackedSums = 4

// InheritedTokens is the cluster version from which a new member may take the tokens of the one that it
// replaces. An older member would compute another ring.
const InheritedTokens = 5

// TokenParts is the cluster version from which members copy and compare a part of the copies at one token.
// An older member would not understand these requests.
const TokenParts = 5

// PartialBuckets is the cluster version from which an incremental snapshot may contain only the changed records
// of a large bucket. An older binary could not restore it.
const PartialBuckets = 5

// RateDebts is the cluster version from which answers report how far a member is ahead of the rate limit,
// and offers announce their sizes. An older member could not decode them.
const RateDebts = 5

// CommitTimes is the cluster version from which messages carry a time. An older member could not decode them.
const CommitTimes = 5

// BackupSchedule is the cluster version from which the placement records that backups are scheduled. An older
// member would not apply that command.
const BackupSchedule = 5

// RestoreEnds is the cluster version from which the placement tells the end of a restore from that of an operator's
// pause. An older member would not record it.
const RestoreEnds = 5

// HeldWork is the cluster version whose binaries hold the saved work of a restore for an operator. That stores
// nothing new, so a restore asks for it as soon as all members support the version. An older owner refuses the request.
const HeldWork = 5

// RestoredTypes is the cluster version from which a restore registers the saved types that no member has. An older
// member would refuse their keys.
const RestoredTypes = 5

// Histories is the cluster version from which a topic leaves a gap in its offsets after a restore or a declared
// loss, and a log begins a generation after a loss. An older member would issue the lost positions again.
const Histories = 5

// ListedSegments is the cluster version from which the segments of a topic ask their partition before a drop or a
// restore. An older member would answer that it lists none.
const ListedSegments = 5

// SharedSweeps is the cluster version from which the redactions of a log wait for one sweep. An older member would
// apply only the first of them, and would start no sweep for those that wait.
const SharedSweeps = 5

// ErasureMarks is the cluster version from which an erasure leaves a mark, and sleeps while it waits. An older
// member would take the mark for an outcome, and would never resume that erasure.
const ErasureMarks = 5

// FrozenStepIDs is the cluster version whose binaries compute a StepID without the tables of their toolchain. Older
// ones ignore the field that says so, so a run stores it as soon as all members support the version.
const FrozenStepIDs = 5

// ExportChecksums is the cluster version from which an export has checksums of the values that are also in raw. An
// older member would refuse to import such a row.
const ExportChecksums = 5

// AbsentObjectors is the cluster version from which a rebuild ends although a member that is down or not on the
// ring disputes it. An older member would reject that command.
const AbsentObjectors = 5

// Codes is the cluster version from which a member registers a checksum of its program.
const Codes = 5

// AnnotatedMessages is the cluster version from which a message, an answer or a value in a run may begin with an
// annotation, as a page does. An older member could not decode it.
const AnnotatedMessages = 5

// Steering is the cluster version from which the placement has cordons and preferred owners, and a change
// can set weights. An older member would choose other owners, and could not apply these commands.
const Steering = 5

// HeldPromises is the cluster version from which a replica holds promises in memory, below a ceiling on its disk.
// An older binary would ignore the ceiling after a crash.
const HeldPromises = 5

// BucketSums is the cluster version from which a Probe and a Prepare have the sum of their key's bucket. An older
// member could not decode them.
const BucketSums = 5

// Founding is the cluster version from which a cluster can begin with the keys of a snapshot. An older member would
// form an empty one.
const Founding = 5

// PausedPrefixes is the cluster version from which the restore of a prefix pauses only the keys with that prefix. An
// older member could not apply that command.
const PausedPrefixes = 5

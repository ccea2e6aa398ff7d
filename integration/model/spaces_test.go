package model

import "slices"

// space is one search: the sizes and rules of the model, and the expected result.
type space struct {
	name  string
	model string // the Promela file; inModel sets it
	defs  string // chooses the sizes and rules in the model
	fails bool   // a variant with a wrong rule, in which the search must find an error
	long  bool   // takes many seconds, so -short leaves it out
	soak  bool   // too big for every commit; only a soak searches it
	about string
}

var spaces = slices.Concat(
	inModel("key.pml", keySpaces), inModel("tombstone.pml", tombstoneSpaces), inModel("messages.pml", messageSpaces))

// inModel returns a copy of list in which each space searches the given file.
func inModel(file string, list []space) []space {
	list = slices.Clone(list)
	for i := range list {
		list[i].model = file
	}
	return list
}

// In key.pml, sets of members are bits: A is 1, B 2, C 4, D 8.
const (
	replace3 = "-DM=4 -DR0=7 -DR1=14"         // ABC -> BCD
	replace2 = "-DM=3 -DR0=3 -DR1=6"          // AB -> BC
	back2    = "-DM=3 -DR0=3 -DR1=5 -DR2=3"   // AB -> AC -> AB
	shrink3  = "-DM=3 -DR0=7 -DR1=6"          // ABC -> BC
	stay3    = "-DM=3 -DR0=7 -DR1=0"          // ABC
	rings3   = "-DM=4 -DR0=7 -DR1=14 -DR2=13" // ABC -> BCD -> ACD
	one      = " -DWRITERS=1 -DREADERS=2"     // the first activation writes, the second one reads
	other    = " -DWRITERS=2 -DREADERS=1"     // the other way round
	both     = " -DWRITERS=3 -DREADERS=3"     // two activations write and read
	third    = " -DK=3 -DWRITERS=1 -DREADERS=4"
	expiring = " -DK=3 -DWRITERS=3 -DEXPIRERS=2 -DREADERS=4" // a write, a delete without an activation, a read
	polling  = both + " -DPOLLERS=1"                         // the read of the first activation is a long poll
	probing  = " -DK=3 -DWRITERS=3 -DPROBERS=4"              // two activations write, and one reads without an epoch
)

var keySpaces = []space{
	{name: "replace", defs: replace3 + " -DV=3 -DDROPS" + one, about: "ABC -> BCD"},
	{name: "replace-two", defs: replace2 + " -DV=3 -DDROPS" + both, about: "AB -> BC"},
	{name: "swap-dead", defs: replace3 + " -DV=3 -DDROPS -DDEAD=1" + one, about: "ABC -> BCD, D inherits from A, which is dead"},
	{name: "swap-abort", defs: replace3 + " -DV=3 -DABORTS -DDEAD=1 -DBACK_AT=2" + one, about: "the same, aborted when A returns"},
	{name: "swap-return", defs: "-DM=3 -DR0=3 -DR1=6 -DR2=5 -DV=5 -DDEAD=1 -DBACK_AT=2" + one,
		about: "AB -> BC -> AC, A is dead in its swap, and returns with its old copy beside its heir"},
	{name: "gain", defs: "-DM=3 -DR0=3 -DR1=7 -DV=3" + both, about: "AB -> ABC"},
	{name: "lose", defs: shrink3 + " -DV=3 -DDROPS" + one, about: "ABC -> BC, those that stay compare"},
	{name: "grow", defs: "-DM=3 -DR0=1 -DR1=3 -DR2=7 -DV=5" + one, about: "A -> AB -> ABC"},
	{name: "shrink", defs: shrink3 + " -DR2=4 -DV=5 -DDROPS" + one, long: true, about: "ABC -> BC -> C"},
	{name: "crash", defs: stay3 + " -DV=2 -DCRASHES=1" + both, about: "ABC, one member loses its memory"},
	{name: "crash-two", defs: replace2 + " -DV=5 -DCRASHES=1" + one, about: "AB -> BC, one member loses its memory"},
	{name: "abort", defs: replace2 + " -DV=5 -DABORTS" + one, long: true, about: "AB -> BC, aborted, and begun again"},
	{name: "back", defs: back2 + " -DV=5 -DDROPS" + one, about: "AB -> AC -> AB"},
	{name: "retarget", defs: "-DM=4 -DR0=3 -DR1=6 -DR2=9 -DV=4 -DRETARGETS" + one, long: true,
		about: "AB -> BC, retargeted to AD on the way"},
	{name: "activations", defs: replace2 + " -DV=3" + third, long: true, about: "AB -> BC, three activations"},
	{name: "probe", defs: replace2 + " -DV=3 -DDROPS" + probing, long: true, about: "AB -> BC, a read without an epoch"},
	{name: "probe-three", defs: replace3 + " -DV=3 -DDROPS -DWRITERS=1 -DPROBERS=2", about: "ABC -> BCD, a read without an epoch"},
	{name: "probe-crash", defs: stay3 + " -DV=2 -DCRASHES=1" + probing, long: true,
		about: "ABC, one member loses its memory, a read without an epoch"},
	{name: "late-pulls", defs: replace3 + " -DV=3 -DLATE_PULLS" + one,
		about: "ABC -> BCD, a learner stores writes while the answers to its pulls are delayed"},
	{name: "spool", defs: replace2 + " -DV=3 -DDROPS -DSPOOLS" + one, about: "AB -> BC, a bulk copy that is ingested late"},
	{name: "spool-crash", defs: stay3 + " -DV=2 -DCRASHES=1 -DSPOOLS" + one, about: "ABC, a refill whose bulk copy is ingested late"},
	{name: "spool-abort", defs: replace2 + " -DV=5 -DABORTS -DSPOOLS" + one, long: true,
		about: "AB -> BC, a bulk copy that is ingested after an abort, or in the next change"},
	{name: "poll", defs: replace2 + " -DV=3" + polling, about: "AB -> BC, a long poll that is confirmed once"},
	{name: "expiry", defs: stay3 + " -DV=2" + expiring, about: "ABC, a delete without an activation"},
	{name: "expiry-replace", defs: replace3 + " -DV=3 -DWRITERS=3 -DEXPIRERS=2", long: true,
		about: "ABC -> BCD, a delete without an activation"},
	{name: "held", defs: stay3 + " -DV=2 -DRESTARTS=3" + both, about: "ABC, all members lose held promises"},
	{name: "held-replace-two", defs: replace2 + " -DV=3 -DRESTARTS=1" + one, about: "AB -> BC, a held promise is lost"},
	{name: "held-lose", defs: shrink3 + " -DV=3 -DRESTARTS=1" + one, long: true, about: "ABC -> BC, a held promise is lost"},
	{name: "held-expiry", defs: stay3 + " -DV=2 -DRESTARTS=1" + expiring,
		about: "ABC, a held promise is lost, a delete without an activation"},
	{name: "held-probe", defs: stay3 + " -DV=2 -DRESTARTS=2" + probing, about: "ABC, held promises are lost, a read without an epoch"},

	{name: "no-ceiling", defs: stay3 + " -DV=2 -DRESTARTS=1 -DNO_CEILING" + both, fails: true,
		about: "a member that restarts forgets its held promise"},
	{name: "held-across-versions", defs: replace3 + " -DV=3 -DRESTARTS=1 -DHELD_ACROSS_VERSIONS" + one, fails: true,
		about: "a promise is still held when a receiver pulls the copy"},
	{name: "floor-left", defs: replace3 + " -DV=3 -DRESTARTS=1 -DFLOOR_LEFT" + one, fails: true,
		about: "a receiver leaves the floor of its source"},
	{name: "probe-below-floor", defs: stay3 + " -DV=2 -DRESTARTS=1 -DCRASHES=1 -DPROBE_BELOW_FLOOR" + probing, fails: true,
		about: "a read without an epoch counts a state that was pulled although it is below the floor"},
	{name: "swap-never-ends", defs: replace3 + " -DV=3 -DDEAD=1 -DNEVER_ENDS" + one, fails: true,
		about: "a swap cannot end without its dead leaver"},
	{name: "swap-one-source", defs: replace3 + " -DV=3 -DDEAD=1 -DONE_SOURCE" + one, fails: true,
		about: "an heir counts when one of the members that stay has answered"},
	{name: "no-reservation", defs: stay3 + " -DV=2 -DCRASHES=1 -DSPOOLS -DNO_RESERVATION" + one, fails: true,
		about: "a member fills a key and counts for it, although an older copy waits for its ingestion"},
	{name: "poll-latest", defs: stay3 + " -DV=2 -DPOLL_LATEST" + polling, fails: true,
		about: "a long poll that times out shows the owner's latest state, and not the confirmed one"},
	{name: "expiry-any-stamp", defs: stay3 + " -DV=2 -DEXPIRY_ANY_STAMP" + expiring, fails: true,
		about: "a delete without an activation ignores the stamps of the promises"},
	{name: "range-promise", defs: stay3 + " -DV=2 -DK=3 -DWRITERS=3 -DCREATORS=2 -DREADERS=4", fails: true,
		about: "an owner without a copy creates the key under a promise for its range"},
	{name: "probe-any-promise", defs: stay3 + " -DV=2 -DCRASHES=1 -DPROBE_ANY_PROMISE" + probing, fails: true,
		about: "a read without an epoch counts replicas that have promised a higher epoch than that of the stamp"},
	{name: "probe-highest", defs: stay3 + " -DV=2 -DPROBE_HIGHEST" + probing, fails: true,
		about: "a read without an epoch returns the highest stamp of a majority"},
	{name: "no-fence", defs: replace3 + " -DV=3 -DNO_FENCE" + one, fails: true, about: "replicas take requests of any version"},
	{name: "pull-leaves-fence", defs: replace3 + " -DV=3 -DPULL_LEAVES_FENCE" + one, fails: true,
		about: "a source that answers a pull goes on taking requests of before"},
	{name: "receiving-counts", defs: replace3 + " -DV=3 -DRECEIVING_COUNTS -DNEXT_ALONE" + one, fails: true,
		about: "members that are still receiving count, and W(S') is asked alone"},
	{name: "learner-filled", defs: replace3 + " -DV=3 -DLEARNER_FILLED" + one, fails: true,
		about: "a learner counts once it has stored a write"},
	{name: "learner-lowers-promise", defs: replace3 + " -DV=3 -DLEARNER_LOWERS_PROMISE" + one, fails: true,
		about: "a write at a learner replaces a higher promise that it has pulled"},
	{name: "next-alone", defs: replace3 + " -DV=3 -DABORTS -DNEXT_ALONE" + one, fails: true, about: "in switch W(S') is enough"},
	{name: "base-alone", defs: replace3 + " -DV=3 -DWRITE_BASE_ALONE" + one, fails: true, about: "in switch a write needs W(S) alone"},
	{name: "prepare-base-alone", defs: replace3 + " -DV=3 -DPREPARE_BASE_ALONE" + one, fails: true,
		about: "in switch an activation needs W(S) alone"},
	{name: "prepare-by-r", defs: replace2 + " -DV=3 -DPREPARE_BY_R" + one, fails: true, about: "an activation needs R(S) and R(S')"},
	{name: "first-ack", defs: replace3 + " -DV=3 -DFIRST_ACK" + one, fails: true,
		about: "a write is answered at its first acknowledgement"},
	{name: "acks-added", defs: stay3 + " -DV=2 -DCRASHES=1 -DACKS_ADDED" + one, fails: true,
		about: "acknowledgements of two versions are added up"},
	{name: "promises-added", defs: stay3 + " -DV=2 -DCRASHES=1 -DPROMISES_ADDED" + one, fails: true,
		about: "promises of two versions are added up"},
	{name: "read-base-alone", defs: replace3 + " -DV=3 -DREAD_BASE_ALONE" + other, fails: true, about: "in switch a read needs W(S) alone"},
	{name: "read-next-alone", defs: replace3 + " -DV=3 -DABORTS -DREAD_NEXT_ALONE" + other, fails: true,
		about: "in switch a read needs W(S') alone"},
	{name: "read-by-r", defs: replace2 + " -DV=3 -DREAD_BY_R" + one, fails: true, about: "a read needs R(S) and R(S')"},
	{name: "read-unconfirmed", defs: replace2 + " -DV=3 -DREAD_UNCONFIRMED" + one, fails: true, about: "a read asks nobody"},
	{name: "one-source", defs: replace3 + " -DV=3 -DONE_SOURCE" + one, fails: true,
		about: "a key is filled when one member of S has answered"},
	{name: "sources-of-range", defs: "-DM=3 -DR0=1 -DR1=2 -DV=3 -DSOURCES_OF_RANGE" + one, fails: true,
		about: "sources are counted for a range, whether they are in the key's set or not"},
	{name: "promises-left", defs: replace3 + " -DV=3 -DPROMISES_LEFT" + one, fails: true,
		about: "a receiver takes states and leaves promises"},
	{name: "promises-skipped", defs: replace3 + " -DV=3 -DPROMISES_SKIPPED" + one, fails: true,
		about: "copies that are promises alone are not given to receivers"},
	{name: "no-write-back", defs: replace2 + " -DV=3 -DNO_WRITE_BACK" + third, fails: true, long: true,
		about: "what an activation finds is answered before it is written under its epoch"},
	{name: "amnesiac-counts", defs: stay3 + " -DV=2 -DCRASHES=1 -DAMNESIAC_COUNTS" + one, fails: true,
		about: "a member that lost its memory counts at once"},
	{name: "refilling-source", defs: replace3 + " -DV=4 -DCRASHES=1 -DREFILLING_SOURCE" + one, fails: true, long: true,
		about: "a member that lost its memory is a source at once"},
	{name: "refilled-by-one", defs: stay3 + " -DV=2 -DCRASHES=1 -DONE_SOURCE" + one, fails: true,
		about: "it counts when one other has answered"},
	{name: "stayers-unfilled", defs: shrink3 + " -DR2=4 -DV=5 -DSTAYERS_UNFILLED" + one, fails: true,
		about: "members that stay while a set shrinks compare nothing"},
	{name: "advance-unfilled", defs: replace3 + " -DV=3 -DADVANCE_UNFILLED" + one, fails: true, about: "the log advances without reports"},
	{name: "filled-mark-reused", defs: "-DM=3 -DR0=1 -DR1=2 -DV=5 -DABORTS -DFILLED_MARK_REUSED" + one, fails: true,
		about: "what was filled in an aborted step counts for the next one"},
	{name: "older-replaces", defs: "-DM=3 -DR0=3 -DR1=0 -DV=3 -DK=3 -DOLDER_REPLACES -DWRITERS=3 -DREADERS=4", fails: true,
		about: "a late commit takes the place of a newer one"},
	{name: "lower-epoch", defs: replace2 + " -DV=3 -DLOWER_EPOCH" + one, fails: true, about: "commits below the promise are taken"},
	{name: "drop-early", defs: replace3 + " -DV=3 -DDROPS -DDROP_EARLY" + one, fails: true,
		about: "a member that leaves drops its copy before the step is over"},
	{name: "retarget-from-next", defs: "-DM=4 -DR0=3 -DR1=6 -DR2=12 -DV=4 -DRETARGET_FROM_NEXT" + one, fails: true,
		about: "a retarget goes on from the next ring instead of the base"},

	{name: "replace-both", defs: replace3 + " -DV=3" + both, soak: true, about: "ABC -> BCD, two activations write and read"},
	{name: "replace-crash", defs: replace3 + " -DV=4 -DCRASHES=1" + one, soak: true, about: "ABC -> BCD, one member loses its memory"},
	{name: "lose-crash", defs: shrink3 + " -DV=4 -DCRASHES=1" + one, soak: true, about: "ABC -> BC, one member loses its memory"},
	{name: "crash-twice", defs: stay3 + " -DV=3 -DCRASHES=2" + one, soak: true,
		about: "ABC, members lose their memory one after the other"},
	{name: "replace-abort", defs: replace3 + " -DV=5 -DABORTS" + one, soak: true, about: "ABC -> BCD, aborted, and begun again"},
	{name: "replace-retarget", defs: "-DM=4 -DR0=7 -DR1=14 -DR2=11 -DV=4 -DRETARGETS" + one, soak: true,
		about: "ABC -> BCD, retargeted to ABD on the way"},
	{name: "replace-activations", defs: replace3 + " -DV=3" + third, soak: true, about: "ABC -> BCD, three activations"},
	{name: "held-replace", defs: replace3 + " -DV=3 -DRESTARTS=1" + one, soak: true, about: "ABC -> BCD, a held promise is lost"},
	{name: "held-probe-crash", defs: stay3 + " -DV=2 -DRESTARTS=1 -DCRASHES=1" + probing, soak: true,
		about: "ABC, a held promise is lost, one member loses its memory, a read without an epoch"},
	{name: "three-rings", defs: rings3 + " -DV=5 -DDROPS" + one, soak: true, about: "ABC -> BCD -> ACD"},
}

var tombstoneSpaces = []space{
	{name: "tombstone", about: "ABC -> BCD, the key was deleted, and some replicas have collected its tombstone"},
	{name: "tombstone-refill", defs: "-DREFILL", about: "the same, while A refills"},
	{name: "tombstone-held", defs: "-DHELD", about: "the same step, while B holds a promise in memory"},

	{name: "held-collected", defs: "-DHELD -DHELD_COLLECTED", fails: true, about: "a held promise ends with its tombstone"},
	{name: "promise-before-state", defs: "-DPROMISE_BEFORE_STATE", fails: true,
		about: "a receiver stores the promise of a listed tombstone before it has fetched it"},
	{name: "collected-left", defs: "-DCOLLECTED_LEFT", fails: true, about: "a receiver leaves the promise of the collected keys"},
	{name: "promise-collected", defs: "-DPROMISE_COLLECTED", fails: true, about: "a promise ends with its tombstone"},
	{name: "majority-collects", defs: "-DMAJORITY_COLLECTS", fails: true, about: "a tombstone is collected when a majority has it"},
	{name: "leftovers-kept", defs: "-DLEFTOVERS_KEPT", fails: true, about: "a receiver keeps its copy from before the change"},
	{name: "learner-creates", defs: "-DLEARNER_CREATES", fails: true, about: "a learner without a copy stores a write of an old epoch"},
}

const snapshot = "-DSNAPSHOT -DMESSAGES=2"

var messageSpaces = []space{
	{name: "messages", defs: "-DMESSAGES=3", about: "three durable messages"},
	{name: "snapshot", defs: snapshot, about: "two durable messages and a snapshot"},
	{name: "snapshot-three", defs: "-DSNAPSHOT -DMESSAGES=3", long: true, about: "three durable messages and a snapshot"},

	{name: "other-activation", defs: "-DOTHER_ACTIVATION", fails: true,
		about: "a message runs in an activation that did not fetch it"},
	{name: "earlier-answer", defs: "-DEARLIER_ANSWER", fails: true, about: "the answer to an earlier fetch counts"},
	{name: "no-cursor-check", defs: "-DNO_CURSOR_CHECK", fails: true,
		about: "a message runs although the cursor has changed since the fetch"},
	{name: "ack-uncommitted", defs: "-DACK_UNCOMMITTED", fails: true,
		about: "a cursor is acknowledged before it is committed"},
	{name: "remove-by-order", defs: "-DREMOVE_BY_ORDER", fails: true, about: "the sender compares IDs for order"},
	{name: "remove-head", defs: "-DREMOVE_HEAD", fails: true, about: "any acknowledgement removes the first message"},
	{name: "drop-unanswered", defs: "-DDROP_UNANSWERED", fails: true,
		about: "the cursor is dropped once its acknowledgement is sent"},
	{name: "no-pre-image", defs: snapshot + " -DNO_PRE_IMAGE", fails: true, about: "steps do not wait for a pre-image"},
	{name: "pre-image-replaced", defs: snapshot + " -DPRE_IMAGE_REPLACED", fails: true,
		about: "a later pre-image replaces the first one"},
	{name: "no-version-check", defs: snapshot + " -DNO_VERSION_CHECK", fails: true,
		about: "the sender removes messages for a fetch of a newer version"},
	{name: "no-receiver-check", defs: snapshot + " -DNO_RECEIVER_CHECK", fails: true,
		about: "the receiver acts on an answer of a newer version"},
	{name: "version-of-execution", defs: snapshot + " -DVERSION_OF_EXECUTION", fails: true,
		about: "an answer has the version at which its fetch was executed"},
	{name: "pre-image-unfenced", defs: snapshot + " -DPRE_IMAGE_UNFENCED", fails: true,
		about: "the read for a pre-image does not fence the key"},
}

/*
 * A deleted key stays deleted: the collection of its tombstone, and a member that fills the key afterwards.
 *
 * One owner has written a state and then deleted it, both in the epoch OWNER. A majority of A, B and C has the tombstone.
 * The old state may be offered to any member at any time, as a former replica or a late commit would.
 *
 * D then takes the place of A, in a step or, with REFILL, because A has lost its data. A fill is not atomic here, as it is in
 * key.pml. A source first lists its stamp, and the state is fetched later. The source may be lost between the two, and D may
 * restart.
 *
 * No majority of the replicas that count may have the old state as its newest one.
 *
 * With HELD, B may at any time hold a promise to the next owner in memory, and lose it. It must keep that promise.
 *
 * Comments that begin with "Go:" are as in key.pml. spaces_test.go lists the variants that must fail.
 */

#define A 0
#define B 1
#define D 3

/* stamps */
#define NONE 0
#define STATE 1
#define TOMBSTONE 2

/* epochs */
#define OWNER 1
#define ABOVE 2
#define NEXT 3

/* stages */
#define STABLE 0
#define COPY 1
#define SWITCH 2
#define ENDED 3

byte st[4], prom[4];	/* the copy of each member; it has none if both are 0 */
byte collected[4];	/* the promise of the keys without a copy */
bool agreed;		/* a poll has succeeded, so a Purge may arrive */
byte stage;
bool inStep[3];		/* the replica has adopted a placement of the change */

/* the promise of B to the next owner */
bool given, held;
byte floor[4];
#ifdef HELD
#define holds(r)	(r == B && held)
#else
#define holds(r)	false
#endif

/* the fill of D */
bool clean;		/* it has discarded its leftovers */
bool answered[3];
byte listed[3];		/* the newer stamp that a source has listed */
byte wantedPromise;
bool filled;

#define hasCopy(r)	(st[r] != NONE || prom[r] != 0)
/* Go: core.copies.effective */
#define effective(r)	(holds(r) || floor[r] == NEXT -> NEXT : (hasCopy(r) -> prom[r] : collected[r]))
#define wants		(listed[0] > st[D] || listed[1] > st[D] || listed[2] > st[D])

#ifdef REFILL
#define isSource(q)	(q != A)
#define isReplica(r)	(r != A || stage == STABLE)
#else
#define isSource(q)	true
#define isReplica(r)	(r != A || stage != ENDED)
#endif
/* Go: core.receiver.filledKey */
#define counts(r)	(r == D -> filled : isReplica(r))

inline max(p, q) {
	if
	:: p < q -> p = q
	:: else
	fi
}

/* Go: core.copies.install, core.slot.promiseToStore */
inline install(r, stamp) {
	st[r] = stamp;
	max(prom[r], OWNER);
	if
	:: r == D -> max(prom[r], wantedPromise)
	:: else
	fi
}

/* Go: core.sweep.offered, core.replica.acceptCommit */
#define canTake(r, stamp)	(counts(r) && st[r] < stamp && effective(r) <= OWNER)

/* A learner takes an epoch from before the step only on top of a copy. */
/* Go: core.replica.mayLearn */
#ifdef LEARNER_CREATES
#define canLearn	(stage == SWITCH && clean && !filled && st[D] == NONE && effective(D) <= OWNER)
#else
#define canLearn	(stage == SWITCH && clean && !filled && st[D] == NONE && effective(D) <= OWNER && hasCopy(D))
#endif

#define agrees(r)	(st[r] == TOMBSTONE)
/* Go: core.tombstoneGC.agrees, core.tombstoneGC.finishPoll */
#ifdef MAJORITY_COLLECTS
#define canAgree	(!agreed && stage == STABLE && agrees(0) + agrees(1) + agrees(2) >= 2)
#else
#define canAgree	(!agreed && stage == STABLE && agrees(0) && agrees(1) && agrees(2))
#endif

/* Go: core.tombstoneGC.purge, core.tombstoneGC.mayCollect */
#ifdef HELD_COLLECTED
#define canPurge(r)	(agreed && st[r] == TOMBSTONE && !inStep[r] && prom[r] == OWNER)
#else
#define canPurge(r)	(agreed && st[r] == TOMBSTONE && !inStep[r] && prom[r] == OWNER && !holds(r))
#endif

inline purge(r) {
#ifndef PROMISE_COLLECTED
	collected[r] = ABOVE;
#endif
	st[r] = NONE; prom[r] = 0; held = held && r != B
}

/* Go: core.replica.prepare, core.copies.holdPromise */
#define canHold		(!given)
/* Go: core.copies.storeHeldPromises */
#define canStore	held
/* Go: core.newCopies */
#define canCrash	held

/* Go: core.receiver.discardLeftovers */
#define canDiscard	(stage != STABLE && !clean)

inline discard() {
#ifndef LEFTOVERS_KEPT
	st[D] = NONE; prom[D] = 0;
#endif
	clean = true
}

/* Go: core.receiver.storeCopies */
#define canCopy(q)	(clean && !filled && isSource(q) && st[D] < st[q])

/* Go: core.source.listDifferences */
#define canList(q)	(stage == SWITCH && clean && !filled && isSource(q) && !answered[q])

/* Go: core.receiver.mergeCopy, core.copies.floors */
inline list(q) {
	inStep[q] = true; answered[q] = true;
#ifndef COLLECTED_LEFT
	max(collected[D], collected[q]);
#endif
	max(floor[D], floor[q]);
	if
	:: st[D] < st[q] ->
		listed[q] = st[q];
#ifdef PROMISE_BEFORE_STATE
		max(prom[D], prom[q])
#else
		max(wantedPromise, prom[q])
#endif
	:: else -> max(prom[D], prom[q])
	fi
}

/* Go: core.source.fetch, core.receiver.fetched */
#define canFetch(q)	(listed[q] > st[D] && st[q] > st[D])
/* Go: core.receiver.discardIfVanished */
#define canLose(q)	(listed[q] > st[D])

inline lose(q) { answered[q] = false; listed[q] = NONE }

/* Go: core.receiver.reviewStep, core.receiver.markClean */
#define canRestart	(stage == SWITCH && !filled)

inline restart() { lose(0); lose(1); lose(2); wantedPromise = 0 }

/* Go: core.receiver.checkSession */
#define canFill		(!filled && !wants && answered[0] + answered[1] + answered[2] >= 2)

#define revives(q, r)	(counts(q) && counts(r) && (st[q] > st[r] -> st[q] : st[r]) == STATE)
#define revived		(revives(0, 1) || revives(0, 2) || revives(1, 2) || revives(1, D) || revives(2, D))

#define replica(r) \
	:: d_step { canPurge(r) -> purge(r) } \
	:: d_step { canCopy(r) -> inStep[r] = true; install(D, st[r]) } \
	:: d_step { canList(r) -> list(r) } \
	:: d_step { canFetch(r) -> install(D, st[r]) } \
	:: d_step { canLose(r) -> lose(r) } \
	member(r)
#define member(r) \
	:: d_step { canTake(r, STATE) -> install(r, STATE) } \
	:: d_step { canTake(r, TOMBSTONE) -> install(r, TOMBSTONE) }

init {
	atomic {
		install(0, TOMBSTONE); install(1, TOMBSTONE); install(2, TOMBSTONE);
		/* A minority may have missed the delete. */
		if
		:: st[0] = STATE
		:: st[1] = STATE
		:: skip
		fi;
		/* D may have been a replica before. */
#ifndef REFILL
		if
		:: install(D, STATE)
		:: prom[D] = OWNER
		:: skip
		fi
#endif
	}
end:	do
	replica(0)
	replica(1)
	replica(2)
	member(D)
	:: d_step { canAgree -> agreed = true }
	:: d_step { canDiscard -> discard() }
	:: d_step { canLearn -> install(D, STATE) }
	:: d_step { canRestart -> restart() }
	:: d_step { canFill -> filled = true }
	:: d_step { stage < SWITCH || stage == SWITCH && filled -> stage++ }
#ifdef HELD
	:: d_step { canHold -> given = true; held = true }
	:: d_step { canStore -> prom[B] = NEXT; held = false }
	:: d_step { canCrash -> floor[B] = NEXT; held = false }
	:: assert(!given || effective(B) == NEXT)
#endif
	:: assert(!revived)
	od
}

/*
 * One key across rings: what docs/internals/protocol.md and handoff.md say, for spin to search.
 *
 * What is in it: placements in the order of the log, each member at a version of its own; promises and stamps; the fence;
 * quorums of S and S'; activations that write back, write and read; filling, refilling after lost memory, shrinking sets;
 * learners; aborted and retargeted steps; copies that are dropped. The stage copy is left out: its quorums are those of
 * stable, and what is pulled in it counts for nothing. With SPOOLS, a bulk copy may be ingested at any later time. With
 * RESTARTS, replicas hold promises in memory, and lose them.
 *
 * How: a request that was sent stays sent. Each member may take it at any time, late, again, or never, and its answer
 * counts at once or never; so loss, doubling, delay and reordering need no channel. Owners are not modelled: anybody may
 * activate the key at any version at any time, and goes on as long as it likes. A write may wait for any time before it is
 * sent, which covers commits that linger. A notification shows no state and changes none, so it is no event.
 *
 * A state of the key is the set of writes that led to it. An answer shows a state; the answers of one run form a chain,
 * and each holds what was answered before its call began. That is checked at each activation, write and read.
 *
 * A comment that begins with "Go:" names the functions of engine/core and coordinator/membership that have the guard
 * below it. Tombstones are in tombstone.pml. Listings and snapshots are not in the model. Nor is the rule that a read without
 * an epoch may need all replicas: linearizability does not depend on it.
 *
 * A key sees only its replica sets. So a swap, in which an heir takes the tokens of a leaver, is a step like ABC -> BCD.
 * Unlike in a join, the member that the set loses may be dead.
 *
 * Sizes and the variants that must fail are chosen by -D; spaces_test.go lists them.
 */

/* ---- sizes ---- */
#ifndef M
#define M 4		/* members: bits 0.. of a set */
#endif
#ifndef V
#define V 3		/* placements */
#endif
#ifndef K
#define K 2		/* activations */
#endif
#ifndef CRASHES
#define CRASHES 0	/* members that lose their memory */
#endif
#ifndef RESTARTS
#define RESTARTS 0	/* members that lose their held promise, and keep their disk */
#endif
#ifndef WRITERS
#define WRITERS 1	/* activations that write, a bit each */
#endif
#ifndef READERS
#define READERS 0	/* activations that read */
#endif
#ifndef POLLERS
#define POLLERS 0	/* readers that wait after their confirmation, and answer later without another one */
#endif
#ifndef PROBERS
#define PROBERS 0	/* activations that read without an epoch, and do nothing else */
#endif
#ifndef EXPIRERS
#define EXPIRERS 0	/* writers that delete an expired state at once, without a write-back */
#endif
#ifndef CREATORS
#define CREATORS 0	/* writers with a promise for a range, which shows no stamps; this is not safe */
#endif
#ifndef DEAD
#define DEAD 0		/* members that are dead once the first step has begun, as the leaver of a swap may be */
#endif
#ifndef BACK_AT
#define BACK_AT V	/* the version at which they run again */
#endif
#ifndef R0
#define R0 7		/* the set on the first ring, and where steps lead from there */
#define R1 14
#endif
#ifndef R2
#define R2 0		/* 0: there is none */
#endif

/* ---- sets ---- */
#define has(s, m)	(((s) >> (m)) & 1)
#define one(m)		(1 << (m))
#define size(s)		(has(s,0) + has(s,1) + has(s,2) + has(s,3) + has(s,4))
/* Go: core.W, core.R */
#define W(s)		(size(s) / 2 + 1)
#define R(s)		(size(s) - W(s) + 1)

/* ---- the log: sets by version ---- */
byte S[V], N[V];	/* on base and next: equal when no step is under way */
byte T[V];		/* the version at which the step began, which names it */
byte head;		/* the newest */
byte crashes;

/* ---- members ---- */
byte ver[M];		/* newest version this member has answered at: its fence */
byte prom[M];		/* promised epoch */
byte st[M];		/* stamp of the copy, 0: none */
byte got[M];		/* who has answered its pulls in the present session */
byte ses[M];		/* the session: the step, or REFILL */
byte fil[M];		/* the step it has filled last, 0: none */
bool lost[M];		/* it lost its memory and has not refilled */
#if RESTARTS > 0
byte restarts;
byte kept[M];		/* the promise on its disk; below prom while that is held */
byte flr[M];		/* its floor: the promise for all keys */
byte filledflr[M];	/* its floor when it last pulled */
#endif
#ifdef SPOOLS
byte spooled[M];	/* stamp of the copy that waits for its ingestion, 0: none */
#endif

/* ---- activations ---- */
byte ph[K];		/* phase */
byte av[K];		/* version of its quorums */
byte ep[K];		/* epoch */
byte pm[K];		/* who has answered what is under way */
byte best[K];		/* highest stamp among the promises */
byte val[2*K];		/* state under its stamps: of the write-back and of the write */
byte sent[2*K];		/* versions at which that was sent, a bit each */
byte need[K];		/* what had been answered when the operation began */
bool red[K];		/* it has read */
byte polled[K];		/* WAITING and the confirmed state, while its long poll waits */
byte seen;		/* the longest state that was answered */

#define IDLE 0
#define PREPARING 1
#define OPENING 2	/* the write-back is under way */
#define ACTIVE 3
#define WRITING 4
#define READING 5
#define OVER 6
#define PROBING 7

#define REFILL 100
#define WAITING 128

/* Epochs are led by the version; at one version they differ by activation. Two stamps of an epoch: write-back, write. */
/* Go: core.proposer.newEpoch, core.env.nextNumber */
#define epoch(a, v)	((v) * K + (a) + 1)
#define stamp(a, w)	(ep[a] * 2 + (w))
#define whose(x)	(((x) / 2 - 1) % K)
#define state(x)	((x) == 0 -> 0 : val[whose(x) * 2 + (x) % 2])
#define now(a)		(sent[2*a+1] != 0 -> val[2*a+1] : val[2*a])	/* what a shows when nothing is under way */

/* ---- who counts ---- */
#define switching(v)	(S[v] != N[v])
#define joins(r, v)	(has(N[v], r) && !has(S[v], r))
#define shrinks(v)	(switching(v) && size(N[v]) < size(S[v]))

/* Go: core.receiver.filledKey, core.receiver.complete */
#ifdef AMNESIAC_COUNTS
#define holds(r)	true
#else
#define holds(r)	(!lost[r])
#endif

/* Go: core.receiver.reviewStep, core.receiver.sessionOf */
#ifdef FILLED_MARK_REUSED
#define filled(r, v)	(fil[r] != 0)
#else
#define filled(r, v)	(fil[r] == T[v])
#endif
/* Go: core.receiver.filledKey, core.receiver.isFilledBy */
#ifdef RECEIVING_COUNTS
#define received(r, v)	true
#else
#define received(r, v)	filled(r, v)
#endif

/* Go: core.copies.isReserved, core.receiver.filledKey, core.replica.mayLearn, core.receiver.needsReservedKey */
#if defined(SPOOLS) && !defined(NO_RESERVATION)
#define unreserved(r)	(spooled[r] == 0)
#else
#define unreserved(r)	true
#endif

#define alive(r)	(!has(DEAD, r) || head == 0 || head >= BACK_AT)

/* counts says whether r may answer a request of version v. */
/* Go: core.replica.admit, core.receiver.filledKey */
#define counts(r, v)	(alive(r) && unreserved(r) && ((has(S[v], r) && holds(r)) || (joins(r, v) && received(r, v))))

/* The code fences each key by itself, and parks a request until it has its version. */
/* Go: core.replica.admit, core.cluster.fence, core.Core.receive */
#ifdef NO_FENCE
#define current(r, v)	true
#else
#define current(r, v)	(ver[r] <= (v))
#endif

/* ---- quorums of what is under way ---- */
#define inS(a)		size(pm[a] & S[av[a]])
#define inN(a)		size(pm[a] & N[av[a]])
#define majS(a)		(inS(a) >= W(S[av[a]]))
#define majN(a)		(inN(a) >= W(N[av[a]]))

/* Go: core.owner.promised, core.cluster.quorum */
#if defined(PREPARE_BY_R)
#define prepared(a)	(inS(a) >= R(S[av[a]]) && inN(a) >= R(N[av[a]]))
#elif defined(PREPARE_BASE_ALONE)
#define prepared(a)	majS(a)
#elif defined(NEXT_ALONE)
#define prepared(a)	majN(a)
#else
#define prepared(a)	(majS(a) && majN(a))
#endif

/* Go: core.owner.roundAnswer, core.expiry.reachesQuorum, core.cluster.quorum */
#if defined(NEXT_ALONE)
#define committed(a)	majN(a)
#elif defined(WRITE_BASE_ALONE)
#define committed(a)	majS(a)
#elif defined(FIRST_ACK)
#define committed(a)	(pm[a] != 0)
#else
#define committed(a)	(majS(a) && majN(a))
#endif

/* Go: core.owner.roundAnswer, core.owner.probed, core.cluster.quorum */
#if defined(READ_BY_R)
#define confirmed(a)	(inS(a) >= R(S[av[a]]) && inN(a) >= R(N[av[a]]))
#elif defined(READ_BASE_ALONE)
#define confirmed(a)	majS(a)
#elif defined(READ_NEXT_ALONE)
#define confirmed(a)	majN(a)
#elif defined(READ_UNCONFIRMED)
#define confirmed(a)	true
#else
#define confirmed(a)	(majS(a) && majN(a))
#endif

/* ---- held promises ---- */
/*
 * The ceiling is the held promise itself here. That of the code is higher, and the floor that it becomes refuses more, which
 * is like the loss of a message. No timer stores a promise here, because that too only makes members refuse more.
 */
#if RESTARTS > 0
/* Go: core.copies.setMeta, core.copies.storeHeldPromises */
#define store(r)	kept[r] = prom[r]
#define stored(r)	kept[r]
#define floorOf(r)	flr[r]
#else
#define store(r)	skip
#define stored(r)	prom[r]
#define floorOf(r)	0
#endif
/* Go: core.copies.effective */
#define allows(r, e)	(prom[r] <= (e) && floorOf(r) <= (e))
/* Go: core.replica.mayHoldPromise */
#define mayHold(r, v)	(has(S[v], r) && !lost[r])

/* ---- a member adopts a version: what it held of a key that it is to gain was not kept up to date ---- */
/* The copy is discarded once in a step. A restart is no event here, so it must not discard it again. */
/* Go: core.Core.adopt, core.cluster.enter, core.receiver.discardLeftovers, core.receiver.markClean */
inline adopt(r, v) {
	if
	:: ver[r] < v ->
#ifndef HELD_ACROSS_VERSIONS
		store(r);
#endif
		if
		:: joins(r, v) && T[v] > ver[r] -> st[r] = 0
		:: else
		fi;
		ver[r] = v
	:: else
	fi
}

inline max(p, q) {
	if
	:: p < q -> p = q
	:: else
	fi
}

hidden byte x;		/* the state at hand */

#define chained		((x & seen) == seen || (x & seen) == x)

/* check looks at a state that an operation has found. */
inline check(a) {
	assert((x & need[a]) == need[a]);	/* an answered write is missing */
	assert(chained);			/* two owners wrote beside each other */
	need[a] = 0
}

/* reveal shows it to a caller. */
inline reveal() {
	assert(chained);
	if
	:: (x & seen) == seen -> seen = x
	:: else
	fi
}

inline answer(a) { check(a); reveal() }

/* rest ends an activation that has nothing left to do. Its late messages stay. */
inline rest(a) {
	if
	:: ph[a] == ACTIVE && (!has(WRITERS, a) || sent[2*a+1] != 0) && (!has(READERS, a) || red[a]) ->
		ph[a] = OVER; av[a] = 0; red[a] = false;
		if
		:: sent[2*a] == 0 && sent[2*a+1] == 0 -> ep[a] = 0
		:: else
		fi
	:: else
	fi
}

/* ---- activation ---- */
inline begin(a, v) {
	ph[a] = (has(PROBERS, a) -> PROBING : PREPARING); av[a] = v; ep[a] = epoch(a, v); need[a] = seen
}

/* Go: core.owner.becomeActive, core.owner.flush */
#ifdef NO_WRITE_BACK
#define backneeded(a)	false
#else
#define backneeded(a)	(best[a] != 0 && !has(EXPIRERS, a))
#endif

/* opened adopts the highest state. It is written back before anything is answered, unless there is none. */
inline opened(a) {
	val[2*a] = state(best[a]);
	if
	:: backneeded(a) ->
		ph[a] = OPENING; sent[2*a] = one(av[a])
	:: else ->
		if
		:: has(EXPIRERS | CREATORS, a) -> need[a] = 0	/* only their commit is checked */
		:: else -> x = val[2*a]; check(a)
		fi;
		ph[a] = ACTIVE
	fi;
	best[a] = 0; pm[a] = 0;
	rest(a)
}

inline promise(a, r) {
	adopt(r, av[a]);
	prom[r] = ep[a];
	if
	:: mayHold(r, av[a])
	:: else -> store(r)
	fi;
	if
	:: has(CREATORS, a) || has(EXPIRERS, a) && pm[a] != 0	/* the first promise is the owner's own */
	:: else -> max(best[a], st[r])
	fi;
	pm[a] = pm[a] | one(r);
	if
	:: prepared(a) -> opened(a)
	:: else
	fi
}

inline write(a) {
	ph[a] = WRITING; need[a] = seen;
	val[2*a+1] = val[2*a] | one(a);
	sent[2*a+1] = one(av[a])
}

/* acks of two versions are not added up */
/* Go: core.owner.activationByOp, core.proposer.reviewRound, core.expiry.reachesQuorum */
#ifdef ACKS_ADDED
#define adds(a, v)	(v < av[a])
#else
#define adds(a, v)	false
#endif

/* accept takes commit w of a, as sent at version v: in place of anything older, and of nothing newer. */
inline accept(a, w, r, v) {
	adopt(r, v);
	prom[r] = ep[a]; st[r] = stamp(a, w);
	store(r);
	if
	:: ph[a] == OPENING + 2*w && (av[a] == v || adds(a, v)) -> pm[a] = pm[a] | one(r)
	:: else
	fi;
	if
	:: ph[a] == OPENING + 2*w && committed(a) ->
		x = val[2*a+w];
		if
		:: w == 1 -> answer(a)
		:: else -> check(a)
		fi;
		ph[a] = ACTIVE; pm[a] = 0;
		rest(a)
	:: else
	fi
}

/* learn stores commit w of a at a learner: a member that gains the key and has not filled it. No quorum counts that. */
inline learn(a, w, r, v) {
	adopt(r, v);
#ifdef LEARNER_FILLED
	fil[r] = T[v];
#endif
#ifdef LEARNER_LOWERS_PROMISE
	prom[r] = 0;
#endif
	max(prom[r], ep[a]);
	store(r);
	st[r] = stamp(a, w)
}

inline read(a) { ph[a] = READING; need[a] = seen; red[a] = true }

inline confirm(a, r) {
	adopt(r, av[a]);
	if
	:: prom[r] < ep[a] -> prom[r] = ep[a]; store(r)
	:: else
	fi;
	pm[a] = pm[a] | one(r)
}

inline readdone(a) {
	x = now(a);
	if
	:: has(POLLERS, a) -> check(a); polled[a] = WAITING | x
	:: else -> answer(a)
	fi;
	ph[a] = ACTIVE; pm[a] = 0;
	rest(a)
}

/* endpoll answers a long poll at its timeout, whatever has been written or promised since its confirmation. */
/* Go: core.mailboxes.wait, core.mailboxes.expireWaiting */
inline endpoll(a) {
#ifdef POLL_LATEST
	x = now(a);
#else
	x = polled[a] - WAITING;
#endif
	reveal();
	polled[a] = 0
}

/* probe counts a replica with the same stamp as the first one. It changes no copy. */
inline probe(a, r) {
	adopt(r, av[a]);
	best[a] = st[r];
	pm[a] = pm[a] | one(r);
	if
	:: confirmed(a) ->
		x = state(best[a]); answer(a);
		ph[a] = OVER; av[a] = 0; ep[a] = 0; pm[a] = 0; best[a] = 0
	:: else
	fi
}

/* Go: core.proposer.reviewRound, core.proposer.startProbe */
#ifdef ACKS_ADDED
#define recount(a)	skip
#else
#define recount(a)	pm[a] = 0
#endif
/* Go: core.owner.reviewActivation, core.proposer.startPrepare */
#ifdef PROMISES_ADDED
#define prepareagain(a)	skip
#else
#define prepareagain(a)	best[a] = 0; pm[a] = 0; ep[a] = epoch(a, av[a])
#endif

/* goon takes an activation to a newer placement: what is under way is sent again, and counted from nothing. */
inline goon(a, v) {
	av[a] = v;
	if
	:: ph[a] == PREPARING -> prepareagain(a)
	:: ph[a] == OPENING -> recount(a); sent[2*a] = sent[2*a] | one(v)
	:: ph[a] == WRITING -> recount(a); sent[2*a+1] = sent[2*a+1] | one(v)
	:: ph[a] == READING || ph[a] == PROBING -> pm[a] = 0
	:: else
	fi
}

/* ---- filling ---- */
/* Go: core.Assignment.addRanges, core.needs */
#ifdef STAYERS_UNFILLED
#define stays(r, v)	false
#else
#define stays(r, v)	(shrinks(v) && has(N[v], r) && has(S[v], r))
#endif
/* Go: core.receiver.reviewRefill */
#define refills(r, v)	(lost[r] && has(S[v], r))
/* Go: core.receiver.sessionOf, core.receiver.keyPulled, core.receiver.reviewRefill */
#define session(r, v)	(refills(r, v) -> REFILL : T[v])
/* Go: core.receiver.reviewStep, core.receiver.reviewRefill, core.receiver.phaseOf */
#define fills(r, v)	(refills(r, v) || ((joins(r, v) || stays(r, v)) && fil[r] != T[v]))

/* Go: core.receiver.countAnswers, core.receiver.tryFillSet, core.receiver.answersNeeded */
#if defined(ONE_SOURCE)
#define enough(r, v)	(got[r] != 0)
#elif defined(SOURCES_OF_RANGE)
#define enough(r, v)	(size(got[r]) >= R(S[v]))
#else
#define enough(r, v)	(size(got[r] & S[v]) >= R(S[v]))
#endif

/* Go: core.source.validatePull, core.source.pullKey, core.needs */
#if defined(REFILLING_SOURCE)
#define source(q, v)	has(S[v], q)
#elif defined(SOURCES_OF_RANGE)
#define source(q, v)	holds(q)
#else
#define source(q, v)	(has(S[v], q) && holds(q))
#endif
/* a source that is ahead answers as long as it is in the same step, or the receiver still has to refill */
/* Go: core.source.validatePull, core.source.pullKey */
#define answers(q, r, v) (current(q, v) || (refills(r, v) -> has(S[ver[q]], q) && refills(r, ver[q]) : T[ver[q]] == T[v] && switching(ver[q])))

/* Go: core.Core.receive, core.source.validatePull */
#ifdef PULL_LEAVES_FENCE
#define fenced(q, v)	skip
#else
#define fenced(q, v)	adopt(q, v)
#endif

/* pull has r ask q at version v. A member that stays counts itself among those that have answered. */
/* Go: core.receiver.ownAnswers, core.receiver.mergeCopy, core.receiver.discardIfVanished, core.copies.floors */
inline pull(r, q, v) {
	adopt(r, v);
	if
	:: ses[r] != session(r, v) ->
		ses[r] = session(r, v);
		got[r] = (!refills(r, v) && has(S[v], r) -> one(r) : 0)
	:: else
	fi;
	fenced(q, v);
	got[r] = got[r] | one(q);
#ifdef PROMISES_SKIPPED
	if
	:: st[q] != 0 -> max(prom[r], stored(q))
	:: else
	fi;
#elif !defined(PROMISES_LEFT)
	max(prom[r], stored(q));
#endif
#if RESTARTS > 0
#ifndef FLOOR_LEFT
	max(flr[r], flr[q]);
#endif
	filledflr[r] = flr[r];
#endif
	max(st[r], st[q]);
	max(prom[r], st[r] / 2);
	store(r);
	if
	:: enough(r, v) ->
		if
		:: refills(r, v) -> lost[r] = false
		:: else -> fil[r] = T[v]; lost[r] = false
		fi;
		got[r] = 0; ses[r] = 0
	:: else
	fi
}

/* spool takes the copy of one source, at any version. ingest puts it in the place of whatever r has by then. */
/* Go: core.copies.reserve, core.copies.releaseSpool */
inline spool(r, q) { spooled[r] = st[q] }
inline ingest(r) { st[r] = spooled[r]; prom[r] = st[r] / 2; store(r); spooled[r] = 0 }

/* ---- the log ---- */
#if M == 4
#define each(f)		(f(0) && f(1) && f(2) && f(3))
#define sum(f)		(f(0) + f(1) + f(2) + f(3))
#else
#define each(f)		(f(0) && f(1) && f(2))
#define sum(f)		(f(0) + f(1) + f(2))
#endif
/* Go: membership.Placement.awaited, membership.Placement.reported, core.Aggregator.report */
#define gained(r)	(!joins(r, head) || filled(r, head))
#define compared(r)	(has(N[head], r) && has(S[head], r) && holds(r) && fil[r] == T[head])
#define whole(r)	(has(N[head], r) && holds(r))

/* Go: membership.Placement.awaited, core.receiver.checkSession */
#ifdef STAYERS_UNFILLED
#define enoughcompared	true
#else
#define enoughcompared	(!shrinks(head) || sum(compared) >= W(N[head]))
#endif
/* Go: membership.Waiting */
#ifdef ADVANCE_UNFILLED
#define ready		true
#else
#define ready		(each(gained) && enoughcompared && sum(whole) >= W(N[head]))
#endif

/* place appends a placement. */
inline place(s, n, t) {
	S[head+1] = s; N[head+1] = n; T[head+1] = t;
	head++
}

/* crash takes a member's memory. The log gives the new run a version, and what it needs. */
/* Go: membership.draft.register, membership.draft.registered, core.sameSets, core.placement.lists */
inline crash(r) {
	crashes++;
	place(S[head], N[head], T[head]);
	lost[r] = has(S[head], r);
	prom[r] = 0; st[r] = 0; got[r] = 0; ses[r] = 0; fil[r] = 0;
#ifdef SPOOLS
	spooled[r] = 0;
#endif
#if RESTARTS > 0
	kept[r] = 0; flr[r] = 0; filledflr[r] = 0;
#endif
	ver[r] = head
}

/* restart takes a member's held promise. The log gives it no version, so all that was sent to it may still arrive. */
/* Go: core.newCopies */
inline restart(r) {
	restarts++;
#ifndef NO_CEILING
	flr[r] = prom[r];
#endif
	prom[r] = kept[r]
}

/* tolerated: fewer are without memory than a write needs members */
#define without(r)	(has(S[head], r) && lost[r])
/* Beyond that, keys wait for a durable store, and start empty only if all their replicas have nothing. */
/* Go: membership.draft.whyStoreIsNeeded, core.receiver.allLost */
#define tolerated(r)	(has(S[head] | N[head], r) && !lost[r] && \
	(!has(S[head], r) || (sum(without) + 1 < W(S[head]) && (!has(N[head], r) || size(N[head]) > 1))))

/* A member that is in no set may forget its copy and its promise. */
/* Go: core.cluster.placeToken, core.sweep.sweepCopy, core.handover.completeIfAcked */
#ifdef DROP_EARLY
#define leaves(r, v)	(ver[r] <= v && v <= head && !has(N[v], r))
#else
#define leaves(r, v)	(ver[r] <= v && v <= head && !has(N[v] | S[v], r))
#endif

inline drop(r, v) { ver[r] = v; st[r] = 0; prom[r] = 0; store(r); got[r] = 0; ses[r] = 0; fil[r] = 0; lost[r] = false }

/* ---- what may happen next: an event is enabled for a choice of activation, write, member, other member, version ---- */
byte a, w, r, q, v;	/* the choice; nothing between two events */

/* Go: core.replica.admit, core.cluster.quorum */
#define inSets(a, r)	has(S[av[a]] | N[av[a]], r)
/* Go: core.replica.admit, core.operation.hasAcked */
#define admits(a, r)	(inSets(a, r) && !has(pm[a], r) && current(r, av[a]) && counts(r, av[a]))
/* Go: core.replica.prepare, core.replica.confirm, core.copies.effective */
#define asked(a, r)	(admits(a, r) && allows(r, ep[a]))

/* Go: core.replica.probe */
#ifdef PROBE_ANY_PROMISE
#define unpromised(r)	true
#elif RESTARTS > 0 && !defined(PROBE_BELOW_FLOOR)
#define unpromised(r)	(prom[r] == st[r] / 2 && (st[r] == 0 || filledflr[r] <= prom[r]))
#else
#define unpromised(r)	(prom[r] == st[r] / 2)
#endif
/* Go: core.replica.probe */
#ifdef PROBE_HIGHEST
#define same(a, r)	(st[r] >= best[a])
#else
#define same(a, r)	(pm[a] == 0 || st[r] == best[a])
#endif

/* Go: core.expiry.promised */
#ifdef EXPIRY_ANY_STAMP
#define agrees(a, r)	true
#else
#define agrees(a, r)	(!has(EXPIRERS, a) || same(a, r))
#endif
/* It does not help that only replicas without a state take the write of a creator. The code has no creators. */
#define takes(a, r)	(!has(CREATORS, a) || st[r] == 0)

/* Go: core.replica.acceptCommit, core.sweep.offered */
#ifdef OLDER_REPLACES
#define newer(a, w, r)	(st[r] != stamp(a, w))
#else
#define newer(a, w, r)	(st[r] < stamp(a, w))
#endif
/* Go: core.replica.acceptCommit, core.sweep.offered */
#ifdef LOWER_EPOCH
#define bound(a, r)	true
#else
#define bound(a, r)	allows(r, ep[a])
#endif
/* Go: core.replica.acceptCommit, core.owner.roundAnswer */
#define unheard(a, w, r, v) (st[r] == stamp(a, w) && ph[a] == OPENING + 2*w && av[a] == v && !has(pm[a], r))

/* Go: core.proposer.startPrepare, core.proposer.startProbe, core.expiry.tryDelete */
#define canBegin(a, v)	(ph[a] == IDLE && (v) <= head)
/* Go: core.replica.prepare, core.owner.promised, core.expiry.promised */
#define canPromise(a, r) (ph[a] == PREPARING && asked(a, r) && agrees(a, r))
/* Go: core.owner.flush */
#define canWrite(a)	(ph[a] == ACTIVE && has(WRITERS, a) && sent[2*a+1] == 0)
/* Go: core.replica.accept */
#define canAccept(a, w, r, v) (has(sent[2*a+w], v) && has(S[v] | N[v], r) && current(r, v) && bound(a, r) && \
	(newer(a, w, r) || unheard(a, w, r, v)) && counts(r, v) && takes(a, r))
/*
 * The answer to a pull counts at once here. If it arrives late, a learner has meanwhile stored writes without regard to the
 * promise in it, and without having filled the key. LATE_PULLS allows all such writes, and more.
 */
/* Go: core.replica.mayLearn, core.replica.acceptCommit */
#if defined(LATE_PULLS)
#define learns(a, r, v)	true
#elif defined(LEARNER_LOWERS_PROMISE)
#define learns(a, r, v)	(!filled(r, v))
#else
#define learns(a, r, v)	(!filled(r, v) && bound(a, r))
#endif
/* Go: core.replica.accept, core.replica.mayLearn */
#define canLearn(a, w, r, v) (has(sent[2*a+w], v) && joins(r, v) && current(r, v) && newer(a, w, r) && learns(a, r, v) && \
	unreserved(r))
/* Go: core.owner.executed, core.owner.flush */
#define canRead(a)	(ph[a] == ACTIVE && has(READERS, a) && !red[a])
/* Go: core.replica.confirm */
#define canConfirm(a, r) (ph[a] == READING && asked(a, r))
/* Go: core.replica.probe, core.owner.pumpQueries */
#define canProbe(a, r)	(ph[a] == PROBING && admits(a, r) && same(a, r) && unpromised(r))
/* Go: core.owner.roundAnswer, core.owner.committed */
#define canAnswer(a)	(ph[a] == READING && confirmed(a))
/* Go: core.owner.renew, core.cluster.enter */
#define canGoOn(a, v)	(ph[a] != IDLE && ph[a] != OVER && av[a] < (v) && (v) <= head)
/* Go: core.source.diffRanges, core.receiver.rangesDiffed, core.receiver.keyPulled */
#define canPull(r, q, v) (ver[r] <= (v) && (v) <= head && fills(r, v) && source(q, v) && answers(q, r, v) && unreserved(r) && \
	alive(q) && !(ver[r] == (v) && ses[r] == session(r, v) && has(got[r], q)))

/* It has nothing of the key, and does not count for it. Early copies begin before the step. */
/* Go: core.receiver.isNew, core.copies.mayReserve */
#define canSpool(r, q)	(spooled[r] == 0 && st[q] != 0 && st[r] == 0 && prom[r] == 0 && !counts(r, ver[r]))
/* Go: core.spool.seal, core.spool.written */
#define canIngest(r)	(spooled[r] != 0)

/* Go: core.sweep.sweepCopy, core.handover.completeIfAcked */
#ifdef DROPS
#define canDrop(r, v)	((st[r] != 0 || prom[r] != 0) && leaves(r, v))
#else
#define canDrop(r, v)	false
#endif
/* Go: membership.draft.change, membership.draft.start */
#define canStep(to)	((to) != 0 && !switching(head) && \
	((S[head] == R0 && (to) == R1) || (S[head] == R1 && (to) == R2)))
/* Go: membership.draft.advance */
#define canAdvance	(switching(head) && ready)
/* Go: membership.draft.abort, membership.Recover */
#ifdef ABORTS
#define canAbort	switching(head)
#else
#define canAbort	false
#endif
/* Go: membership.draft.change */
#if defined(RETARGETS) || defined(RETARGET_FROM_NEXT)
#define canRetarget	(switching(head) && N[head] == R1 && R2 != 0)
#else
#define canRetarget	false
#endif
/* Go: membership.Preview */
#ifdef RETARGET_FROM_NEXT
#define from		N[head]
#else
#define from		S[head]
#endif
/* Go: membership.draft.register */
#define canCrash(r)	(crashes < CRASHES && head + 1 < V && tolerated(r))
/* Go: core.copies.holdPromise */
#define canRestart(r)	(restarts < RESTARTS && kept[r] != prom[r])

/* All choices, one option each: one that is not enabled costs a look at its guard and no state. */
#define beginV(a, v)	:: d_step { canBegin(a, v) -> begin(a, v) }
#define goOnV(a, v)	:: d_step { canGoOn(a, v) -> goon(a, v) }
#define promiseR(a, r)	:: canPromise(a, r) -> pick(a, 0, r, 0, 0)
#define confirmR(a, r)	:: d_step { canConfirm(a, r) -> confirm(a, r) }
#define probeR(a, r)	:: d_step { canProbe(a, r) -> probe(a, r) }
#define acceptV(a, w, r, v) :: canAccept(a, w, r, v) -> pick(a, w, r, 0, v)
#define learnV(a, w, r, v) :: canLearn(a, w, r, v) -> pick(a, w, r, 0, v)
#define pullV(r, q, v)	:: canPull(r, q, v) -> pick(0, 0, r, q, v)
#define dropV(r, v)	:: d_step { canDrop(r, v) -> drop(r, v) }
#define spoolQ(r, q)	:: d_step { canSpool(r, q) -> spool(r, q) }
#define ingestR(r)	:: d_step { canIngest(r) -> ingest(r) }
#define crashR(r)	:: d_step { canCrash(r) -> crash(r) }
#define restartR(r)	:: d_step { canRestart(r) -> restart(r) }

#define beginA(a)	eachV2(beginV, a)
#define goOnA(a)	eachV2(goOnV, a)
#define promiseA(a)	eachR2(promiseR, a)
#define confirmA(a)	eachR2(confirmR, a)
#define probeA(a)	eachR2(probeR, a)
#define acceptR(a, w, r) eachV4(acceptV, a, w, r)
#define acceptA(a)	eachR3(acceptR, a, 0) eachR3(acceptR, a, 1)
#define learnR(a, w, r)	eachV4(learnV, a, w, r)
#define learnA(a)	eachR3(learnR, a, 0) eachR3(learnR, a, 1)
#define writeA(a)	:: d_step { canWrite(a) -> write(a) }
#define readA(a)	:: d_step { canRead(a) -> read(a) }
#define answerA(a)	:: d_step { canAnswer(a) -> readdone(a) }
#define endPollA(a)	:: d_step { polled[a] != 0 -> endpoll(a) }
#define dropR(r)	eachV2(dropV, r)
#define pullQ(r, q)	eachV3(pullV, r, q)

#if K == 1
#define eachA(f)	f(0)
#elif K == 2
#define eachA(f)	f(0) f(1)
#else
#define eachA(f)	f(0) f(1) f(2)
#endif

#if M == 3
#define eachR(f)	f(0) f(1) f(2)
#define eachR2(f, a)	f(a, 0) f(a, 1) f(a, 2)
#define eachR3(f, a, w)	f(a, w, 0) f(a, w, 1) f(a, w, 2)
#define eachPair(f)	f(0,1) f(0,2) f(1,0) f(1,2) f(2,0) f(2,1)
#else
#define eachR(f)	f(0) f(1) f(2) f(3)
#define eachR2(f, a)	f(a, 0) f(a, 1) f(a, 2) f(a, 3)
#define eachR3(f, a, w)	f(a, w, 0) f(a, w, 1) f(a, w, 2) f(a, w, 3)
#define eachPair(f)	f(0,1) f(0,2) f(0,3) f(1,0) f(1,2) f(1,3) f(2,0) f(2,1) f(2,3) f(3,0) f(3,1) f(3,2)
#endif

#if V <= 3
#define eachV2(f, a)	f(a, 0) f(a, 1) f(a, 2)
#define eachV3(f, a, b)	f(a, b, 0) f(a, b, 1) f(a, b, 2)
#define eachV4(f, a, b, c) f(a, b, c, 0) f(a, b, c, 1) f(a, b, c, 2)
#elif V <= 5
#define eachV2(f, a)	f(a, 0) f(a, 1) f(a, 2) f(a, 3) f(a, 4)
#define eachV3(f, a, b)	f(a, b, 0) f(a, b, 1) f(a, b, 2) f(a, b, 3) f(a, b, 4)
#define eachV4(f, a, b, c) f(a, b, c, 0) f(a, b, c, 1) f(a, b, c, 2) f(a, b, c, 3) f(a, b, c, 4)
#else
#define eachV2(f, a)	f(a, 0) f(a, 1) f(a, 2) f(a, 3) f(a, 4) f(a, 5) f(a, 6)
#define eachV3(f, a, b)	f(a, b, 0) f(a, b, 1) f(a, b, 2) f(a, b, 3) f(a, b, 4) f(a, b, 5) f(a, b, 6)
#define eachV4(f, a, b, c) f(a, b, c, 0) f(a, b, c, 1) f(a, b, c, 2) f(a, b, c, 3) f(a, b, c, 4) f(a, b, c, 5) f(a, b, c, 6)
#endif

inline pick(pa, pw, pr, pq, pv) { d_step { a = pa; w = pw; r = pr; q = pq; v = pv } }
inline unpick() { a = 0; w = 0; r = 0; q = 0; v = 0 }

init {
	d_step { S[0] = R0; N[0] = R0 }
end:	do
	/* owners */
	eachA(beginA)
	eachA(goOnA)
	eachA(writeA)
	eachA(readA)
	eachA(confirmA)
	eachA(answerA)
#if POLLERS != 0
	eachA(endPollA)
#endif
#if PROBERS != 0
	eachA(probeA)
#endif
	:: atomic {
		if
		eachA(promiseA)
		fi;
		d_step { promise(a, r); unpick() }
	   }
	/* replicas */
	:: atomic {
		if
		eachA(acceptA)
		fi;
		d_step { accept(a, w, r, v); unpick() }
	   }
	:: atomic {
		if
		eachA(learnA)
		fi;
		d_step { learn(a, w, r, v); unpick() }
	   }
	:: atomic {
		if
		eachPair(pullQ)
		fi;
		d_step { pull(r, q, v); unpick() }
	   }
	eachR(dropR)
#ifdef SPOOLS
	eachPair(spoolQ)
	eachR(ingestR)
#endif
#if RESTARTS > 0
	eachR(restartR)
#endif
	/* the log */
	:: d_step { head + 1 < V && canStep(R1) -> place(S[head], R1, head + 1) }
	:: d_step { head + 1 < V && canStep(R2) -> place(S[head], R2, head + 1) }
#ifdef NEVER_ENDS
	:: d_step { canAdvance -> assert(false) }
#endif
	:: d_step { head + 1 < V && canAdvance -> place(N[head], N[head], 0) }
	:: d_step { head + 1 < V && canAbort -> place(S[head], S[head], 0) }
	:: d_step { head + 1 < V && canRetarget -> place(from, R2, head + 1) }
	eachR(crashR)
	od
}

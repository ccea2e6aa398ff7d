/*
 * Durable messages from one sender to one receiver, and a copy-on-write snapshot of the two keys.
 *
 * Replication is left to key.pml. A key has a committed state, and its newest activation has a
 * speculative state. A commit writes all of the speculative state. Either key may get a new
 * activation at any time, any number of times. A fenced activation can neither commit nor answer,
 * so only its requests are modelled: a receiver's fetches, and the put of a pre-image.
 *
 * A fetch that was sent stays sent. The sender may execute it at any time, again, or never. At most
 * one execution of the outstanding fetch has an answer that arrives, after any delay.
 *
 * The rules of delivery:
 *  1. A message runs only in the activation that fetched it, and only if the cursor is still the
 *     one of the fetch, or the preceding message of the batch. An activation has at most one fetch
 *     outstanding, and ignores the answers to earlier ones.
 *  2. The receiver acknowledges a cursor only after that cursor is committed.
 *  3. The sender removes messages up to the acknowledged one if it still has that one, and
 *     otherwise nothing. IDs are compared for equality only.
 *  4. The receiver drops the cursor only after the sender has answered a fetch that acknowledges it.
 *
 * The rules of a snapshot (-DSNAPSHOT), which raises the placement version from 0 to 1:
 *  5. A fetch carries the version at which its cursor was committed, and an answer that at which
 *     it was given. A key takes a step only if its own version is at least the one that it got.
 *  6. A step runs a message, removes messages or drops the cursor. An activation at version 1 takes
 *     no step before a pre-image is stored: a confirmed read of the committed state, put if absent.
 *  7. The saver reads the committed state of each key. Later it replaces that by the pre-image, if
 *     there is one.
 *  8. The saver's read and the read for a pre-image both fence the key: from then on it commits
 *     and answers only at version 1.
 *
 * Each message takes effect at most once and in order, and leaves the outbox only after it has.
 * That is checked at each commit. The saved pair is checked when the saver has finished. Liveness,
 * failing handlers and a second snapshot are left out.
 *
 * Sizes and the variants that must fail are chosen by -D; spaces_test.go lists them.
 */

#ifndef MESSAGES
#define MESSAGES 3	/* at most 3; they are numbered from 1 in the order of sending */
#endif

/* ---- keys ---- */
#define SENDER 0
#define RECEIVER 1

/* A state is two numbers in one byte. The outbox holds the messages removed+1 to sent. */
#define pair(a, b)	((a) * 4 + (b))
#define sent(s)		(s[SENDER] / 4)
#define removed(s)	(s[SENDER] % 4)
#define applied(s)	(s[RECEIVER] / 4)	/* number of effects */
#define cursor(s)	(s[RECEIVER] % 4)	/* a message, 0: none */

byte committed[2];
byte speculative[2];	/* of the newest activation */
bit version[2];		/* placement version that the newest activation knows */
bit fence[2];		/* lowest version at which the key commits or answers */
bit committedAt;	/* version at which the receiver has last committed */
bool outOfOrder;	/* the receiver's speculative state has a repeated or skipped message */

#define passesFence(k)	(version[k] >= fence[k])
#define isClean(k)	(speculative[k] == committed[k])

/* ---- fetches ---- */
#define NONE 0
#define REQUESTED 1
#define EXECUTED 2	/* the answer waits for the commit of the state that it saw */
#define DURABLE 3	/* that state is committed */
#define ANSWERED 4

/*
 * An answer holds the whole outbox, the messages after+1 to last. That covers smaller batches,
 * because the receiver may stop after any message.
 */
typedef Fetch { byte stage; byte ack; bit ver; byte after; byte last }

Fetch fetch;		/* the outstanding fetch of the newest activation */
Fetch batch;		/* the answer that the receiver acts on */
Fetch stale;		/* an answer to an earlier fetch; only variants keep one */
byte expected;		/* the cursor that the next message of the batch needs */
byte requests;		/* all fetches ever sent with a cursor, one bit for each cursor and version */

#define request(ack, v)	((ack) == 0 -> 0 : 1 << (2 * (ack) - 2 + (v)))

inline clear(f) { f.stage = NONE; f.ack = 0; f.ver = 0; f.after = 0; f.last = 0 }

inline move(to, f) {
	to.stage = f.stage; to.ack = f.ack; to.ver = f.ver; to.after = f.after; to.last = f.last;
	clear(f)
}

/* ---- snapshot ---- */
#define READ 1
#define STORED 2

/* Of all puts of a pre-image only the first to arrive has an effect, so only it is modelled. */
byte preImage[2], preImageStage[2];
byte saved[2], savedStage[2];

#ifdef NO_PRE_IMAGE
#define mayStep(k)	true
#else
#define mayStep(k)	(version[k] == 0 || preImageStage[k] == STORED)
#endif

#ifdef PRE_IMAGE_REPLACED
#define mayPut(k)	(preImageStage[k] != READ)
#else
#define mayPut(k)	(preImageStage[k] == NONE)
#endif

#define canReadPreImage(k) (version[k] == 1 && mayPut(k))

inline readPreImage(k) {
#ifndef PRE_IMAGE_UNFENCED
	fence[k] = 1;
#endif
	/* A pre-image that the saver will not look at needs no value. That saves states. */
	preImage[k] = (savedStage[k] == STORED -> 0 : committed[k]);
	preImageStage[k] = READ
}

inline readSaved(k) { fence[k] = 1; saved[k] = committed[k]; savedStage[k] = READ }

inline storeSaved(k) {
	saved[k] = (preImageStage[k] == STORED -> preImage[k] : saved[k]);
	savedStage[k] = STORED; preImage[k] = 0
}

#define isSaved		(savedStage[SENDER] == STORED && savedStage[RECEIVER] == STORED)

/*
 * After a restore the first fetch acknowledges the saved cursor, and delivery goes on behind what
 * the sender has then removed. Each message has one effect only if exactly those have had theirs.
 */
#define inOutbox(s, m)	(removed(s) < (m) && (m) <= sent(s))
#define resumesAfter(s)	(inOutbox(s, cursor(s)) -> cursor(s) : removed(s))

inline checkSaved() {
	assert(applied(saved) <= sent(saved));		/* an effect of a message that was not sent */
	assert(resumesAfter(saved) >= applied(saved));	/* a message would run twice */
	assert(resumesAfter(saved) <= applied(saved))	/* a message would be lost */
}

/* ---- sender ---- */

/* trimmed is the number of removed messages after an acknowledgement. */
#if defined(REMOVE_BY_ORDER)
#define id(m)		((m) == 1 -> 3 : (m) - 1)	/* a restore follows the first message */
#define isBelow(m, ack)	((ack) != 0 && (m) <= sent(speculative) && id(m) <= id(ack))
#define trimmed(ack)	(removed(speculative) + isBelow(removed(speculative) + 1, ack))
#elif defined(REMOVE_HEAD)
#define trimmed(ack)	(removed(speculative) + ((ack) != 0 && removed(speculative) < sent(speculative)))
#else
#define trimmed(ack)	(inOutbox(speculative, ack) -> (ack) : removed(speculative))
#endif

#ifdef NO_VERSION_CHECK
#define accepts(v)	true
#else
#define accepts(v)	(version[SENDER] >= (v))
#endif
#ifdef VERSION_OF_EXECUTION
#define answeredAt	fetch.ver
#else
#define answeredAt	version[SENDER]
#endif

#define canExecute(ack, v) (trimmed(ack) == removed(speculative) || accepts(v) && mayStep(SENDER))
#define canRepeat(ack, v) ((requests & request(ack, v)) != 0 && canExecute(ack, v))
#define canAnswer	(fetch.stage == DURABLE && passesFence(SENDER))

inline trim(m) { speculative[SENDER] = pair(sent(speculative), trimmed(m)) }

inline execute() {
	trim(fetch.ack);
	fetch.ver = version[SENDER];
	fetch.after = removed(speculative); fetch.last = sent(speculative);
	fetch.stage = (isClean(SENDER) -> DURABLE : EXECUTED)
}

inline commitSender() {
	committed[SENDER] = speculative[SENDER];
	assert(removed(committed) <= applied(committed));	/* a message is lost */
	fetch.stage = (fetch.stage == EXECUTED -> DURABLE : fetch.stage)
}

inline activateSender() {
	speculative[SENDER] = committed[SENDER]; version[SENDER] = 0;
	if
	:: fetch.stage == EXECUTED || fetch.stage == DURABLE ->
		fetch.stage = REQUESTED; fetch.ver = committedAt; fetch.after = 0; fetch.last = 0
	:: else
	fi
}

/* ---- receiver ---- */
#ifdef ACK_UNCOMMITTED
#define canFetch	true
#else
#define canFetch	(cursor(speculative) == 0 || cursor(speculative) == cursor(committed))
#endif

#ifdef NO_CURSOR_CHECK
#define cursorMatches	true
#else
#define cursorMatches	(cursor(speculative) == expected)
#endif

#ifdef DROP_UNANSWERED
#define isAcknowledged	(fetch.stage != NONE && fetch.ack == cursor(speculative))
#else
#define isAcknowledged	(mayAct && batch.ack == cursor(speculative))
#endif

#ifdef NO_RECEIVER_CHECK
#define mayAct		(batch.stage == ANSWERED)
#else
#define mayAct		(batch.stage == ANSWERED && batch.ver <= version[RECEIVER])
#endif

#define canRun		(mayAct && batch.after < batch.last && cursorMatches && mayStep(RECEIVER))
#define canDrop		(cursor(speculative) != 0 && isAcknowledged && mayStep(RECEIVER))

inline keepStale() {
	if
	:: fetch.stage == ANSWERED -> move(stale, fetch)
	:: else
	fi
}

/* sendFetch gives up the outstanding fetch, if any. The batch at hand may go on running. */
inline sendFetch() {
#ifdef EARLIER_ANSWER
	keepStale();
#endif
	clear(fetch);
	fetch.stage = REQUESTED; fetch.ack = cursor(speculative); fetch.ver = committedAt;
	requests = requests | request(fetch.ack, fetch.ver)
}

inline receive(f) { move(batch, f); expected = batch.ack }

inline runMessage() {
	batch.after++;
	outOfOrder = outOfOrder || batch.after != applied(speculative) + 1;
	speculative[RECEIVER] = pair(batch.after, batch.after);
	expected = batch.after
}

inline commitReceiver() {
	committed[RECEIVER] = speculative[RECEIVER]; committedAt = version[RECEIVER];
	assert(!outOfOrder);				/* a message ran twice, or one was skipped */
	assert(applied(committed) <= sent(committed))	/* an effect of a message that was not sent */
}

/* The fenced activation may still acknowledge its committed cursor, at the version of the commit or a later one. */
inline activateReceiver() {
	requests = requests | request(cursor(committed), committedAt);
#ifdef SNAPSHOT
	requests = requests | request(cursor(committed), 1);
#endif
#ifdef OTHER_ACTIVATION
	keepStale();
#endif
	clear(fetch); clear(batch); expected = 0; outOfOrder = false;
	speculative[RECEIVER] = committed[RECEIVER]; version[RECEIVER] = 0
}

/* ---- what may happen next ---- */
#define repeat(ack, v)	:: d_step { canRepeat(ack, v) -> trim(ack) }

#define snapshot(k) \
	:: d_step { version[k] == 0 -> version[k] = 1 } \
	:: d_step { canReadPreImage(k) -> readPreImage(k) } \
	:: d_step { preImageStage[k] == READ -> preImageStage[k] = STORED } \
	:: d_step { savedStage[k] == NONE -> readSaved(k) } \
	:: d_step { savedStage[k] == READ -> storeSaved(k) }

init {
	do
	/* sender */
	:: d_step { sent(speculative) < MESSAGES -> speculative[SENDER] = speculative[SENDER] + pair(1, 0) }
	:: d_step { fetch.stage == REQUESTED && canExecute(fetch.ack, fetch.ver) -> execute() }
	repeat(1, 0) repeat(2, 0) repeat(3, 0)
	:: d_step { !isClean(SENDER) && passesFence(SENDER) -> commitSender() }
	:: d_step { canAnswer -> fetch.stage = ANSWERED; fetch.ver = answeredAt }
	:: d_step { activateSender() }
	/* receiver */
	:: d_step { canFetch -> sendFetch() }
	:: d_step { fetch.stage == ANSWERED -> receive(fetch) }
	:: d_step { stale.stage == ANSWERED -> receive(stale) }
	:: d_step { canRun -> runMessage() }
	:: d_step { canDrop -> speculative[RECEIVER] = pair(applied(speculative), 0) }
	:: d_step { (!isClean(RECEIVER) || outOfOrder) && passesFence(RECEIVER) -> commitReceiver() }
	:: d_step { activateReceiver() }
#ifdef SNAPSHOT
	repeat(1, 1) repeat(2, 1) repeat(3, 1)
	snapshot(SENDER)
	snapshot(RECEIVER)
	:: d_step { isSaved -> checkSaved() }
#endif
	od
}

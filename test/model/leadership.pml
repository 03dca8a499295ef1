/*
 * A Spin model of the rules in which Stele differs from Apache Kafka: fast fencing, elections by logs, the lease and
 * the barrier. It has one partition with three replicas, min.insync.replicas=2, and no unclean elections.
 *
 * The properties:
 *   1. A committed record is in the log of every later leader (P5), until every required replica has lost records.
 *   2. The response to a request for the latest offset is not below what was committed when the request arrived (P19).
 *   3. A leader whose lease check succeeds has no successor that acts as leader at that moment.
 *
 * There is no clock. Any step can be delayed for ever, which covers lost messages, cut links and paused processes.
 * Each macro whose name starts with BUG_ plants a bug. run.sh expects the search to find each of them.
 */

#define BROKERS 3
#define MIN_ISR 2
#define NONE    3 /* no broker */

/*
 * run.sh defines the bounds of a search:
 *   MAX_CHANGES  metadata records after the initial record
 *   MAX_RECORDS  records that producers write: 1 or 2
 *   MAX_CRASHES  crashes; a power failure of all brokers counts as one crash
 */

/* A set of brokers has one bit for each broker. */
#define ALL             7
#define only(b)         (1 << (b))
#define has(set, b)     (((set) >> (b)) & 1)
#define without(set, b) ((set) & ~only(b))
#define size(set)       (has(set, 0) + has(set, 1) + has(set, 2))
#define first(set)      (has(set, 0) -> 0 : (has(set, 1) -> 1 : (has(set, 2) -> 2 : NONE)))
#define min(x, y)       ((x) < (y) -> (x) : (y))
#define max(x, y)       ((x) > (y) -> (x) : (y))

/* The cluster's metadata after one record of the metadata log. */
typedef Image {
	unsigned leader       : 2;
	unsigned leaderEpoch  : 4;
	unsigned isr          : 3;
	unsigned elr          : 3;
	unsigned lastKnownELR : 3;
	unsigned fenced       : 3;
	byte brokerEpoch[BROKERS] /* the offset of the broker's registration */
}

typedef Replica {
	byte metadataOffset;        /* the broker knows the metadata log up to this offset */
	byte log[MAX_RECORDS];      /* the leader epoch of each record, and 0 beyond the end */
	byte endOffset;
	byte highWatermark;
	byte epochStart;            /* on a leader: the end offset when its leader epoch began */
	byte acknowledged[BROKERS]; /* on a leader: the end offset of each follower */
	bool syncedBeforeCrash      /* the previous process synced this log, which has not changed since */
}

/* The one request for the latest offset that the search follows, and the evidence that its barrier has collected. */
typedef Request {
	byte broker = NONE;
	byte committedOnArrival;
	byte responded;                    /* the witnesses that have responded */
	byte reportedBrokerEpoch[BROKERS];
	byte reportedOffset;               /* the highest metadata offset that any response has reported */
	bool controllerResponded
}

Image metadata[MAX_CHANGES + 1];
byte newest;          /* the offset of the last metadata record */
Image next;           /* the controller's copy of the newest image, in which it prepares a change */
byte completeAtCrash; /* the replicas that a registration moved from the ISR or the ELR to the last known ELR */
Replica replica[BROKERS];
Request request;
bool syncsEveryWrite; /* flush.messages=1 */

/* What has happened so far. Only the properties and the bounds read these variables. */
byte committed;                     /* the number of committed records */
byte committedRecord[MAX_RECORDS];  /* the leader epoch in each committed record */
byte committedInEpoch[MAX_RECORDS]; /* the epoch of the leader that committed the record */
byte lostRecords;                   /* the replicas that lost records in a crash, and have not rejoined the ISR */
byte produced;
byte crashes;

/* These variables have a meaning only within one d_step, so they are not part of the state. */
hidden byte i, j, offset, winner, bestRequired, reporters, candidates;

#define view(b)      metadata[replica[b].metadataOffset]
#define lastEpoch(b) (replica[b].endOffset == 0 -> 0 : replica[b].log[replica[b].endOffset - 1])

/* Two logs with the same leader epoch at an offset are identical up to that offset. */
#define containsLog(b, other) (replica[other].endOffset == 0 || \
	replica[b].log[replica[other].endOffset - 1] == lastEpoch(other))

/* A restarted broker does not act on the records before its registration. */
#define leadsAt(b, at) (metadata[at].leader == (b) && (at) >= next.brokerEpoch[b])
#define leads(b)       leadsAt(b, replica[b].metadataOffset)

/* ---- Replication, as in Kafka ---- */

inline forgetRequest() {
	request.broker = NONE;
	request.committedOnArrival = 0;
	request.responded = 0;
	request.reportedOffset = 0;
	request.controllerResponded = false;
	for (j : 0 .. BROKERS - 1) {
		request.reportedBrokerEpoch[j] = 0
	}
}

inline endLeaderEpoch(b) {
	replica[b].epochStart = 0;
	for (j : 0 .. BROKERS - 1) {
		replica[b].acknowledged[j] = 0
	}
	if
	:: request.broker == b -> forgetRequest() /* the client gets a retriable error */
	:: else
	fi
}

/*
 * A broker learns metadata only when a step needs that metadata. Learning earlier could only keep the broker from
 * acting on older metadata, or make a barrier wait. So the search misses no violation, and has far fewer states.
 */
inline learn(b, upTo) {
	if
	:: metadata[upTo].leaderEpoch != view(b).leaderEpoch ->
		endLeaderEpoch(b);
		replica[b].epochStart = (leadsAt(b, upTo) -> replica[b].endOffset : 0)
	:: else
	fi;
	replica[b].metadataOffset = upTo
}

#define holdsBack(b, f) (f != b && has(view(b).isr, f) && replica[b].acknowledged[f] <= replica[b].highWatermark)
#define mayAdvance(b)   (size(view(b).isr) >= MIN_ISR && replica[b].highWatermark < replica[b].endOffset && \
	!holdsBack(b, 0) && !holdsBack(b, 1) && !holdsBack(b, 2))

/* The leader uses the ISR of its own metadata, which may be outdated. */
inline advanceHighWatermark(b) {
	do
	:: mayAdvance(b) ->
		if
		:: replica[b].highWatermark == committed ->
			committedRecord[committed] = replica[b].log[committed];
			committedInEpoch[committed] = view(b).leaderEpoch;
			committed++
		:: else ->
			assert(replica[b].log[replica[b].highWatermark] == committedRecord[replica[b].highWatermark])
		fi;
		replica[b].highWatermark++
	:: else -> break
	od;
	skip
}

/* learnNextAsLeader moves to the next record in which b leads, if there is such a record. */
inline learnNextAsLeader(b) {
	offset = replica[b].metadataOffset + 1;
	do
	:: offset <= newest && !leadsAt(b, offset) -> offset++
	:: else -> break
	od;
	if
	:: offset <= newest ->
		learn(b, offset);
		advanceHighWatermark(b)
	:: else
	fi
}

inline append(b, epoch) {
	replica[b].log[replica[b].endOffset] = epoch;
	replica[b].endOffset++;
	replica[b].syncedBeforeCrash = false
}

inline removeLastRecord(b) {
	replica[b].endOffset--;
	replica[b].log[replica[b].endOffset] = 0;
	replica[b].syncedBeforeCrash = false
}

/* A fetch between two empty logs matters only for joining the ISR, and that step includes a fetch. */
#define hasUseForFetch(follower, source) (leads(source) && replica[source].endOffset + replica[follower].endOffset > 0)

/* fetch truncates the follower's log to the leader's, copies at most one record, and acknowledges the result. */
inline fetch(follower, source) {
	offset = max(replica[follower].metadataOffset, next.brokerEpoch[follower]);
	do
	:: metadata[offset].leaderEpoch < view(source).leaderEpoch -> offset++
	:: else -> break
	od;
	if
	:: metadata[offset].leaderEpoch == view(source).leaderEpoch ->
		learn(follower, offset);
		do
		:: !containsLog(source, follower) -> removeLastRecord(follower)
		:: else -> break
		od;
		if
		:: replica[follower].endOffset < replica[source].endOffset ->
			append(follower, replica[source].log[replica[follower].endOffset])
		:: else
		fi;
		replica[follower].highWatermark = min(replica[source].highWatermark, replica[follower].endOffset);
		replica[source].acknowledged[follower] = replica[follower].endOffset;
		advanceHighWatermark(source)
	:: else /* the follower knows a later leader epoch */
	fi
}

/* ---- The controller ---- */

#define requiredReplicas (next.isr | next.elr | next.lastKnownELR)

inline copyImage(to, from) {
	to.leader = from.leader;
	to.leaderEpoch = from.leaderEpoch;
	to.isr = from.isr;
	to.elr = from.elr;
	to.lastKnownELR = from.lastKnownELR;
	to.fenced = from.fenced;
	for (j : 0 .. BROKERS - 1) {
		to.brokerEpoch[j] = from.brokerEpoch[j]
	}
}

inline publish() {
	if
	:: size(next.isr) >= MIN_ISR ->
		/* The high watermark can advance, so the replicas outside the ISR will miss committed records. */
		next.elr = 0;
		next.lastKnownELR = 0
	:: else ->
		next.elr = next.elr & ~next.isr;
		next.lastKnownELR = next.lastKnownELR & ~(next.isr | next.elr)
	fi;
	completeAtCrash = completeAtCrash & next.lastKnownELR;
	if
	:: next.leader != metadata[newest].leader -> next.leaderEpoch++
	:: else
	fi;
	newest++;
	copyImage(metadata[newest], next)
}

/* Fast fencing needs no expired session, so the broker may be running, and does not notice. */
inline fence(b) {
	next.fenced = next.fenced | only(b);
	next.elr = next.elr | (next.isr & only(b));
	next.isr = without(next.isr, b)
}

/* restart crashes a broker, and registers its next process. */
inline restart(b) {
	do
	:: !syncsEveryWrite && replica[b].endOffset > 0 ->
		removeLastRecord(b);
		lostRecords = lostRecords | only(b)
	:: break
	od;
	skip;
	d_step {
		endLeaderEpoch(b);
		replica[b].metadataOffset = 0;
		replica[b].highWatermark = 0;
		replica[b].syncedBeforeCrash = syncsEveryWrite;

		next.brokerEpoch[b] = newest + 1;
		fence(b);
		completeAtCrash = without(completeAtCrash, b) | (syncsEveryWrite -> next.elr & only(b) : 0);
		next.lastKnownELR = next.lastKnownELR | (next.elr & only(b));
		next.elr = without(next.elr, b)
	}
}

/*
 * The ISR grows in one step, in which the leader also learns the result. Kafka's protocol has the same effect: the
 * controller rejects a request that is based on old metadata, and the leader waits for a follower that it has proposed.
 * If the follower is fenced, the same record unfences it, which lets a search of five records reach further.
 */
#define leaderIsCurrent (next.leader != NONE && replica[next.leader].metadataOffset == newest)
#define isCaughtUp(b)   (containsLog(next.leader, b) && \
	replica[b].endOffset >= max(replica[next.leader].highWatermark, replica[next.leader].epochStart))
#define mayJoinISR(b)   (leaderIsCurrent && !has(next.isr, b) && isCaughtUp(b))

/* electFromISROrELR is Kafka's election (KIP-966). */
inline electFromISROrELR() {
	if
	:: next.isr == 0 ->
		next.leader = first(next.elr & ~next.fenced);
		next.isr = only(next.leader) & ALL
	:: next.isr != 0 && !has(next.isr, next.leader) ->
		next.leader = first(next.isr)
	:: else
	fi
}

/* ---- Elections by logs: election.MostComplete, chooseLastKnown and provenBySyncs ---- */

#define extendsLog(b, other)  (containsLog(b, other) && replica[b].endOffset > replica[other].endOffset)
#define supersedes(b, other)  (lastEpoch(b) == next.leaderEpoch - 1 && \
	lastEpoch(other) > 0 && lastEpoch(other) < lastEpoch(b))
#define isLonger(b, other)    (lastEpoch(b) > lastEpoch(other) || \
	(lastEpoch(b) == lastEpoch(other) && replica[b].endOffset > replica[other].endOffset))
#define winsTie(b, other)     (!isLonger(other, b) && has(next.fenced, other) && !has(next.fenced, b))

inline findLongest(set, result) {
	result = first(set);
	for (i : 0 .. BROKERS - 1) {
		if
		:: has(set, i) && (isLonger(i, result) || winsTie(i, result)) -> result = i
		:: else
		fi
	}
}

#define isSyncedReporter(b) (has(reporters & requiredReplicas, b) && replica[b].syncedBeforeCrash)
#define provesWinner(b)     (isSyncedReporter(b) && has(completeAtCrash, b) && containsLog(winner, b))
#define provenBySyncs       (isSyncedReporter(0) + isSyncedReporter(1) + isSyncedReporter(2) >= 2 && \
	(provesWinner(0) || provesWinner(1) || provesWinner(2)))
#define allRequiredReported ((requiredReplicas & ~reporters) == 0)

/*
 * Nothing is promised once every required replica has lost records, so the search does not follow such an election. A
 * replica outside the ISR may still have the records then, but the controller waits for that replica only briefly.
 */
#define someRequiredLogIsIntact ((requiredReplicas & ~lostRecords) != 0)

/* electByLogs compares all logs but that of silentBroker, which may be NONE. At least two replicas are required. */
inline electByLogs(silentBroker) {
	reporters = without(ALL, silentBroker);
	findLongest(reporters & requiredReplicas, bestRequired);
	candidates = only(bestRequired);
	for (i : 0 .. BROKERS - 1) {
		if
		:: has(reporters, i) && (extendsLog(i, bestRequired) || supersedes(i, bestRequired)) ->
			candidates = without(candidates, bestRequired) | only(i)
		:: else
		fi
	}
	findLongest(candidates, winner);
#ifdef BUG_ELECT_ANY_LOG
	winner = first(reporters & ~next.fenced);
#endif
	if
	:: has(ALL & ~next.fenced, winner) && (allRequiredReported || provenBySyncs) && someRequiredLogIsIntact ->
		next.leader = winner;
		next.isr = only(winner);
		/* A broker reports its log only when it knows that the partition has no leader. */
		for (i : 0 .. BROKERS - 1) {
			if
			:: has(reporters, i) -> learn(i, newest)
			:: else
			fi
		}
	:: else
	fi
}

inline chooseBroker(b) {
	if
	:: b = 0
	:: b = 1
	:: b = 2
	fi
}

/* Each step writes one metadata record. */
proctype Controller() {
	byte chosen;
	do
	:: atomic {
		newest < MAX_CHANGES ->
		chooseBroker(chosen);
		if
		:: !has(next.fenced, chosen) ->
			fence(chosen)
		:: has(next.fenced, chosen) ->
			next.fenced = without(next.fenced, chosen);
			/* Reports that arrive later have the same effect as a broker that is unfenced later. */
			if
			:: next.leader == NONE && (next.elr & ~next.fenced) == 0 ->
				select (chosen : 0 .. 3);
				d_step { electByLogs(chosen); skip }
			:: skip
			fi
		:: mayJoinISR(chosen) ->
			d_step { fetch(chosen, next.leader); skip };
			next.fenced = without(next.fenced, chosen);
			next.isr = next.isr | only(chosen);
			lostRecords = without(lostRecords, chosen);
			replica[next.leader].metadataOffset = newest + 1
		:: crashes < MAX_CRASHES ->
			crashes++;
			restart(chosen)
		:: crashes < MAX_CRASHES && chosen == 0 ->
			/* A power failure. All members of the ISR become required, because they stopped together. */
			crashes++;
			do
			:: chosen < BROKERS -> restart(chosen); chosen++
			:: else -> break
			od
		fi;
		chosen = 0;
		d_step { electFromISROrELR(); publish(); skip }
	}
	od
}

/* ---- The barrier ---- */

#ifdef BUG_IGNORE_LAST_KNOWN_ELR
#define mayBeElected(b) (view(b).isr | view(b).elr)
#else
/* Two fenced members of the last known ELR can elect one of themselves without the leader's log; see provenBySyncs. */
#define mayBeElected(b) (view(b).isr | view(b).elr | view(b).lastKnownELR)
#endif
#define isWitness(b, w) (w != b && (!has(view(b).fenced, w) || has(mayBeElected(b), w)))

#ifdef BUG_ACCEPT_RESTARTED_WITNESS
#define isSameProcess(b, w) true
#else
/* A restarted witness has forgotten the metadata that it knew, and may have been the leader meanwhile. */
#define isSameProcess(b, w) (request.reportedBrokerEpoch[w] == view(b).brokerEpoch[w])
#endif

#define confirms(b, w)      (!isWitness(b, w) || (has(request.responded, w) && isSameProcess(b, w)))
#define witnessesConfirm(b) (confirms(b, 0) && confirms(b, 1) && confirms(b, 2))

#ifdef BUG_TRUST_LEASE
/* A paused process notices arbitrarily late that its lease has lapsed, so the lease can seem valid in any state. */
#define barrierPassed(b) true
#else
/* A change of the leader epoch has ended the request already; see endLeaderEpoch. */
#define barrierPassed(b) ((request.controllerResponded || witnessesConfirm(b)) && \
	replica[b].metadataOffset >= request.reportedOffset)
#endif

/* Sets offset to the latest metadata record that b knows and that elects b, or to 0. */
inline findLatestElection(b) {
	offset = replica[b].metadataOffset;
	do
	:: offset > 0 && !(leadsAt(b, offset) && metadata[offset].leaderEpoch != metadata[offset - 1].leaderEpoch) -> offset--
	:: else -> break
	od
}

/* KIP-207 */
#define reachedEpochStart(b) (replica[b].highWatermark >= replica[b].epochStart)

/*
 * A response is never below the leader's present high watermark or its epoch start. If either has reached the committed
 * offset, the response will be right, so the search need not follow the request.
 */
#define mayRespondTooLow(b) (max(replica[b].highWatermark, replica[b].epochStart) < committed)

/* ---- The lease ---- */

/*
 * The check of a broker that has not heard from the controller. The lease restricts no step of the model, which shows
 * that properties 1 and 2 do not depend on the lease. A broker that has exited leads nothing, so it is left out.
 */
#define reportsNothingNewer(b, other) (replica[other].metadataOffset <= replica[b].metadataOffset)
#define leaseCheckSucceeds(b)  (reportsNothingNewer(b, 0) && reportsNothingNewer(b, 1) && reportsNothingNewer(b, 2))
#define isSuccessor(b, other)  (leads(other) && view(other).leaderEpoch > view(b).leaderEpoch)
#define hasActingSuccessor(b)  (isSuccessor(b, 0) || isSuccessor(b, 1) || isSuccessor(b, 2))

/* ---- The brokers ---- */

proctype Broker(byte me) {
	do
	:: d_step { replica[me].metadataOffset < newest -> learnNextAsLeader(me); skip }
	:: d_step { leads(me) && produced < MAX_RECORDS -> produced++; append(me, view(me).leaderEpoch) }
	:: d_step { hasUseForFetch(me, (me + 1) % BROKERS) -> fetch(me, (me + 1) % BROKERS); skip }
	:: d_step { hasUseForFetch(me, (me + 2) % BROKERS) -> fetch(me, (me + 2) % BROKERS); skip }

	/* A request for the latest offset arrives. */
	:: d_step {
		request.broker == NONE && leads(me) && mayRespondTooLow(me) ->
		request.broker = me;
		request.committedOnArrival = committed
	}
	/* This broker responds as a witness, after the request has arrived. */
	:: d_step {
		request.broker != NONE && isWitness(request.broker, me) && !has(request.responded, me) ->
		request.responded = request.responded | only(me);
		request.reportedBrokerEpoch[me] = next.brokerEpoch[me];
		findLatestElection(me);
		request.reportedOffset = max(request.reportedOffset, offset)
	}
	/* The controller responds to a heartbeat that was sent after the request had arrived. */
	:: d_step {
		request.broker == me && !request.controllerResponded ->
		request.controllerResponded = true;
		request.reportedOffset = newest
	}
	/* The leader responds with its high watermark: property 2. */
	:: d_step {
		request.broker == me && barrierPassed(me) && reachedEpochStart(me) ->
		assert(replica[me].highWatermark >= request.committedOnArrival);
		forgetRequest();
		skip
	}
	od
}

/* ---- Properties 1 and 3 ---- */

#define lacksRecord(b, epoch, at) (at < committed && committedInEpoch[at] <= epoch && \
	replica[b].log[at] != committedRecord[at])
#define lacksCommitted(b, epoch)  (lacksRecord(b, epoch, 0) || lacksRecord(b, epoch, MAX_RECORDS - 1))
#define actsWithoutCommitted(b)   (leads(b) && lacksCommitted(b, view(b).leaderEpoch))
#define electedWithoutCommitted   (next.leader != NONE && lacksCommitted(next.leader, next.leaderEpoch))
#define keepsClientsWrongly(b)    (leads(b) && leaseCheckSucceeds(b) && hasActingSuccessor(b))

proctype Monitor() {
	/* Spin prints the failed assertion, so these names tell which property is violated. */
	bool leaderLacksCommittedRecord = true;
	bool replacedLeaderAcceptsClients = true;
	if
	:: d_step {
		electedWithoutCommitted || actsWithoutCommitted(0) || actsWithoutCommitted(1) || actsWithoutCommitted(2) ->
		assert(!leaderLacksCommittedRecord)
	}
	:: d_step {
		keepsClientsWrongly(0) || keepsClientsWrongly(1) || keepsClientsWrongly(2) ->
		assert(!replacedLeaderAcceptsClients)
	}
	fi
}

init {
	atomic {
		if
		:: syncsEveryWrite = true
		:: syncsEveryWrite = false
		fi;
		next.leader = 0;
		next.leaderEpoch = 1;
		next.isr = ALL;
		copyImage(metadata[0], next);
		run Controller();
		run Broker(0);
		run Broker(1);
		run Broker(2);
		run Monitor() /* Spin tries the last process first, so a violation is reported in the first state that has it */
	}
}

package cluster

import (
	"slices"

	"github.com/stelelog/stele/test/sim/oracle"
)

// This file names every situation in which a checker accepts what would otherwise fail a seed. Each has a row in
// excuseRows, and so a ceiling.

// Why a committed record may be missing, besides the reasons of package oracle.
const (
	deletedOnFullDisk oracle.Excuse = "lost: the topic was deleted on a full disk"
	deletedByRequest  oracle.Excuse = "lost: DeleteRecords had removed the record"
	lostWithQuorum    oracle.Excuse = "lost: no survivor of the quorum had the record"
)

// Why the remote log may give up an uploaded record that is not lost.
const (
	superseded   oracle.Excuse = "given up: compaction had replaced the record"
	writtenAgain oracle.Excuse = "given up: the leader has the record"
)

// Why a truncation of committed records may lack its event or its discarded records.
const (
	diskFailed  oracle.Excuse = "no event: the disk failed during the truncation"
	diskFull    oracle.Excuse = "not kept: the disk was full"
	copiedAgain oracle.Excuse = "not kept: a compacted log is copied again"
)

// Why the user may not be told of a loss.
const (
	noWitness      oracle.Excuse = "no warning: no node knew of the loss"
	commitLost     oracle.Excuse = "no warning: the lost record is an offset commit"
	lostAndDeleted oracle.Excuse = "no warning: the topic was deleted after the loss"
	nothingKept    oracle.Excuse = "no finding: no disk keeps the lost records"
)

// Why a client may get a response that is outdated or wrong.
const (
	offsetsHidden        oracle.Excuse = "old offset: the topic is deleted, or was just undeleted"
	epochNotReplayed     oracle.Excuse = "out of order: the checker has not seen the election yet"
	deposedUncleanly     oracle.Excuse = "out of order: an unclean election had deposed the leader"
	abandonedBatchIsLate oracle.Excuse = "out of order: the producer had given up the batch"
	sequenceRejected     oracle.Excuse = "producer error: sequence rejected in a seed without losses"
	writerFailsAfterLoss oracle.Excuse = "producer error: the seed allows losses"
	takenForRetry        oracle.Excuse = "acknowledged and not found: the seed allows losses"
	bitFlipped           oracle.Excuse = "wrong checksum: a flipped bit is not repaired yet"
	resetAfterLoss       oracle.Excuse = "consumer reset: the seed allows losses"
	divergedAfterLoss    oracle.Excuse = "consumer truncated: the seed allows losses"
	visibleAfterLoss     oracle.Excuse = "wrongly visible: the seed allows losses"
	groupsWarnedOf       oracle.Excuse = "input skipped: the promotion has warned of the group"
)

// Why a share group may break its guarantees.
const (
	deliveredAfterLoss oracle.Excuse = "share, delivered again: the seed allows losses"
	acquiredAfterLoss  oracle.Excuse = "share, acquired twice: the seed allows losses"
	shareStateLost     oracle.Excuse = "share, not settled: the share state was lost"
	abortMarkerLost    oracle.Excuse = "share, not settled: the abort marker was lost"
	archivedByDeletion oracle.Excuse = "share, not settled: DeleteRecords had removed the record"
	keyDeliveredLater  oracle.Excuse = "share, not settled: a later record of the key was delivered"
)

// Why a replica or the store may be in a state that is otherwise wrong.
const (
	leaderJumped      oracle.Excuse = "high watermark above a follower: the leader began at a later offset"
	emptyLogMovedBack oracle.Excuse = "log start moved back: the replica was empty"
	emptiedInDamage   oracle.Excuse = "compacted log emptied: it was truncated inside damaged batches"
	directoryMissing  oracle.Excuse = "damage reported: the partition directory was missing"
	topicDeletedFirst oracle.Excuse = "wrong manifest: the topic was deleted during the write"
	uploadArrivedLate oracle.Excuse = "offsets missing: a rebuilt manifest has the end of a failed upload"
	pointExpiredFirst oracle.Excuse = "point not checked: it had expired before it was written"
	manifestDamaged   oracle.Excuse = "point not checked: the manifest is damaged"
	transactionHangs  oracle.Excuse = "backup not compared: a transaction hangs"
	balancerWaits     oracle.Excuse = "balance not checked: the balancer is waiting"
)

// Why the cluster may fail to recover by itself.
const (
	nodeExited         oracle.Excuse = "operator: restarts a node that has exited"
	disksReplaced      oracle.Excuse = "operator: replaces disks with damaged files"
	directoryRemoved   oracle.Excuse = "operator: removes a directory without a topic ID"
	electedWithoutLoss oracle.Excuse = "operator: elects uncleanly in a seed without losses"
	lostTopicGivenUp   oracle.Excuse = "operator: gives up an undeleted topic that has no complete copy"
	manifestRepaired   oracle.Excuse = "operator: repairs a manifest"
	conflictResolved   oracle.Excuse = "operator: resolves a conflict with the store"
	deletionRepeated   oracle.Excuse = "operator: repeats a deletion of records"
	noRestorePoint     oracle.Excuse = "operator: promotes without a restore point"
	writesRejected     oracle.Excuse = "writes given up: the cluster rejects them after a disaster"
)

// Some findings of doctor are accepted without evidence of their own. Each use of them is an excuse too.
var (
	// findingsOfRecentFaults describe the last minutes, in which every seed has had faults. TestDoctorSim judges them.
	findingsOfRecentFaults = []string{
		"broker-unstable", "broker-demoted", "broker-slow", "requests-failing", "requests-slow", "group-rebalancing",
		"records-skipped", "offsets-reset",
	}
	// findingsOfPlacement can occur because the admin places replicas at random.
	findingsOfPlacement = []string{"skew", "topic-leader-skew"}
	// findingsOfLosses can be consequences of any lost record.
	findingsOfLosses = []string{"records-lost", "hanging-transaction", "group-blocked", "group-stalled"}
)

func findingExcuse(check string) oracle.Excuse { return oracle.Excuse("finding accepted: " + check) }

// lostRecordsDueForWarning counts the lost records that a warning could name.
const lostRecordsDueForWarning = "records: lost, and due for a warning"

// excuseRow says which seeds can use an excuse. See guard.Excuse for shareOf.
type excuseRow struct {
	excuse  oracle.Excuse
	needs   func(scenario) bool
	shareOf string
}

// excuseRows returns a row for every excuse.
func excuseRows() (rows []excuseRow) {
	add := func(needs func(scenario) bool, excuses ...oracle.Excuse) {
		for _, e := range excuses {
			rows = append(rows, excuseRow{excuse: e, needs: needs})
		}
	}
	oneCluster := func(s scenario) bool { return !s.mirroring }
	lossy := func(s scenario) bool { return !s.lossless }
	hasStore := func(s scenario) bool { return s.tiering || s.backup > 0 }
	// A seed with losses and tiering does not drain its share group.
	drainsAfterLoss := func(s scenario) bool { return lossy(s) && s.shareGroups && !s.tiering }

	add(func(scenario) bool { return true }, epochNotReplayed, abandonedBatchIsLate,
		emptyLogMovedBack, nodeExited, directoryMissing, offsetsHidden)
	add(oneCluster, diskFailed, diskFull)
	add(func(s scenario) bool { return s.mirroring }, groupsWarnedOf, noRestorePoint)
	add(func(s scenario) bool { return s.mirroring || (lossy(s) && s.tiering) }, leaderJumped)
	add(func(s scenario) bool { return oneCluster(s) && s.eligible }, lostTopicGivenUp)
	add(func(s scenario) bool { return oneCluster(s) && s.compaction }, copiedAgain)
	add(func(s scenario) bool { return s.shareGroups }, archivedByDeletion)
	add(func(s scenario) bool { return s.balancing }, balancerWaits)
	add(func(s scenario) bool { return s.tiering }, deletionRepeated)
	add(hasStore, topicDeletedFirst, uploadArrivedLate)
	add(func(s scenario) bool { return s.shortHistory }, pointExpiredFirst)

	add(func(s scenario) bool { return s.lossless }, sequenceRejected, electedWithoutLoss, bitFlipped, disksReplaced)
	add(func(s scenario) bool { return s.lossless && oneCluster(s) }, deletedOnFullDisk)
	add(func(s scenario) bool { return s.lossless && oneCluster(s) && s.compaction }, emptiedInDamage)
	add(func(s scenario) bool { return s.lossless && hasStore(s) }, manifestRepaired)
	add(func(s scenario) bool { return s.lossless && s.backup > 0 }, manifestDamaged)
	add(func(s scenario) bool { return s.damagedFiles }, directoryRemoved)
	add(func(s scenario) bool { return s.disaster != "" }, writesRejected)
	add(func(s scenario) bool { return s.disaster == quorumLost }, lostWithQuorum)

	add(lossy, oracle.UncleanElectionChosen, oracle.NoReachableCopy, oracle.EveryCopyDestroyed, commitLost,
		lostAndDeleted, nothingKept, writerFailsAfterLoss, divergedAfterLoss)
	add(func(s scenario) bool { return lossy(s) || s.mirroring }, deletedByRequest, deposedUncleanly)
	rows = append(rows, excuseRow{excuse: noWitness, needs: lossy, shareOf: lostRecordsDueForWarning})
	add(func(s scenario) bool { return !s.eligible }, oracle.ReplicasNotCompared)
	add(func(s scenario) bool { return lossy(s) && (s.transactions || s.compaction) }, takenForRetry, visibleAfterLoss)
	add(func(s scenario) bool { return lossy(s) && s.classicMembers >= 0 }, resetAfterLoss)
	add(func(s scenario) bool { return lossy(s) && hasStore(s) }, writtenAgain, conflictResolved)
	add(func(s scenario) bool { return lossy(s) && s.backup > 0 && s.compaction }, superseded, transactionHangs)
	add(func(s scenario) bool { return lossy(s) && s.shareGroups }, deliveredAfterLoss, acquiredAfterLoss)
	add(drainsAfterLoss, shareStateLost, abortMarkerLost)
	add(func(s scenario) bool { return drainsAfterLoss(s) && s.compaction }, keyDeliveredLater)

	for _, check := range slices.Concat(findingsOfRecentFaults, findingsOfPlacement) {
		add(oneCluster, findingExcuse(check))
	}
	for _, check := range findingsOfLosses {
		add(lossy, findingExcuse(check))
	}
	return rows
}

package group

import "testing"

func TestEmptyGroupCanChangeItsProtocol(t *testing.T) {
	// A heartbeat or leave for an unknown group fails, and an empty group can switch protocols.
	runScript(t, "empty_group_can_change_its_protocol")
}

func TestFirstMemberGetsAllPartitions(t *testing.T) {
	// The first member gets all partitions in epoch 2, which writes record types 5, 3, 7, 6 and 8.
	runScript(t, "first_member_gets_all_partitions")
}

func TestSecondMemberWaitsForTheRevocation(t *testing.T) {
	// A second member gets half of the partitions only after the first acknowledges their revocation.
	runScript(t, "second_member_waits_for_the_revocation")
}

func TestAssignmentIntervalDelaysTheNextTarget(t *testing.T) {
	// With an assignment interval of 1000 ms, a member that joins 300 ms after a target assignment waits for the next
	// one.
	runScript(t, "assignment_interval_delays_the_next_target")
}

func TestMemberThatMissedAResponseMayUseItsPreviousEpoch(t *testing.T) {
	// A member that missed a response may use its previous epoch if it owns only assigned partitions; any other epoch
	// mismatch is fenced.
	runScript(t, "member_that_missed_a_response_may_use_its_previous_epoch")
}

func TestExpiredConsumerLosesItsPartitions(t *testing.T) {
	// A member whose session expires loses its partitions to the other member and must rejoin.
	runScript(t, "expired_consumer_loses_its_partitions")
}

func TestMemberThatRevokesTooSlowlyIsRemoved(t *testing.T) {
	// A member that does not revoke partitions within its rebalance timeout is removed even if it sends heartbeats.
	runScript(t, "member_that_revokes_too_slowly_is_removed")
}

func TestStaticMemberKeepsItsPartitionsWhileAway(t *testing.T) {
	// A static member that leaves temporarily keeps its partitions until its session expires. A process that joins with
	// its instance ID inherits them and fences the old one.
	runScript(t, "static_member_keeps_its_partitions_while_away")
}

func TestInstanceIDInUseIsRejected(t *testing.T) {
	// A join with an instance ID that is in use is rejected without affecting the owner.
	runScript(t, "instance_id_in_use_is_rejected")
}

func TestOnlyAnOwnedListAcknowledgesARevocation(t *testing.T) {
	// Only an owned-partition list that omits the partitions acknowledges their revocation. The new owner gets them in
	// its next heartbeat, after which only full heartbeats return the assignment.
	runScript(t, "only_an_owned_list_acknowledges_a_revocation")
}

func TestUnsubscribingRevokesInTheSameHeartbeat(t *testing.T) {
	// Unsubscribing from a topic revokes it in the same heartbeat and bumps the epoch; a rack or timeout change is
	// persisted without a bump.
	runScript(t, "unsubscribing_revokes_in_the_same_heartbeat")
}

func TestHeartbeatAssignsAddedPartitionsAndRemovesDeletedOnes(t *testing.T) {
	// The next heartbeat assigns added partitions and removes those of a deleted topic.
	runScript(t, "heartbeat_assigns_added_partitions_and_removes_deleted_ones")
}

func TestRegularExpressionTakesEffectOnceResolved(t *testing.T) {
	// A regular expression takes effect once resolved. Resolution and new matching topics bump the epoch; an invalid
	// expression is rejected.
	runScript(t, "regular_expression_takes_effect_once_resolved")
}

func TestOlderMemberEpochCommitsOnlyPartitionsOwnedSince(t *testing.T) {
	// A commit with an older member epoch is accepted only if the member has owned all its partitions since that epoch.
	// OffsetCommit below v9 is rejected.
	runScript(t, "older_member_epoch_commits_only_partitions_owned_since")
}

func TestLoadingRestoresMembersAndTimers(t *testing.T) {
	// Loading restores every member and restarts its session and rebalance timers.
	runScript(t, "loading_restores_members_and_timers")
}

func TestClassicGroupIsUpgradedAndDowngraded(t *testing.T) {
	// A classic group is upgraded when a consumer-protocol member joins, and downgraded when it leaves.
	runScript(t, "classic_group_is_upgraded_and_downgraded")
}

func TestMigrationPolicyCanForbidConversions(t *testing.T) {
	// The migration policy can forbid upgrading a classic group and downgrading a consumer group.
	runScript(t, "migration_policy_can_forbid_conversions")
}

func TestConsumerGroupValidatesClassicRequests(t *testing.T) {
	// A consumer group rejects SyncGroup and Heartbeat before the join, with the wrong generation, or from a
	// consumer-protocol member.
	runScript(t, "consumer_group_validates_classic_requests")
}

func TestFullGroupAcceptsOnlyAReturningStaticMember(t *testing.T) {
	// A full group rejects a new member but accepts a returning static member.
	runScript(t, "full_group_accepts_only_a_returning_static_member")
}

func TestFencedMembersComeBack(t *testing.T) {
	// A member two epochs behind is fenced, and gets its full assignment when it rejoins at epoch 0, in every
	// reconciliation state.
	runScript(t, "fenced_members_come_back")
}

func TestNoPartitionBeforeItIsFree(t *testing.T) {
	// A partition is not reassigned until its owner revokes it or exceeds its rebalance timeout.
	runScript(t, "no_partition_before_it_is_free")
}

func TestSubscriptionChangeBumpsTheEpoch(t *testing.T) {
	// Every subscription or topic change bumps the epoch, and the next assignment contains only existing, subscribed
	// topics.
	runScript(t, "subscription_change_bumps_the_epoch")
}

func TestFailedConversions(t *testing.T) {
	// After a failed write, the next request repeats the group conversion or the assignment of new partitions. A
	// rejected heartbeat leaves an empty classic group unchanged.
	runScript(t, "failed_conversions")
}

func TestUpgradeInARebalance(t *testing.T) {
	// A consumer-protocol member must retry if it joins during a classic group's first rebalance. In a later rebalance
	// it gets no partition that a cooperative member claims.
	runScript(t, "upgrade_in_a_rebalance")
}

func TestDowngradeThenLoad(t *testing.T) {
	// A group loaded between its downgrade and its next generation rebalances, because the departed member's partitions
	// are unassigned.
	runScript(t, "downgrade_then_load")
}

func TestPartitionsKeepTheirOwnerThroughADowngradeAndAnUpgrade(t *testing.T) {
	runScript(t, "downgrade_then_upgrade")
}

func TestRemovedClassicMemberLearnsThatItHasLostItsPartitions(t *testing.T) {
	runScript(t, "removed_classic_member_rejoins")
}

func TestDowngradeByAStaticMember(t *testing.T) {
	// The group is downgraded when its last consumer-protocol member, a static one, rejoins with the classic protocol.
	runScript(t, "downgrade_by_a_static_member")
}

func TestOnlyClassicMembersLeft(t *testing.T) {
	// If downgrades are disabled, the classic members rejoin to take over the partitions of a departed member.
	runScript(t, "only_classic_members_left")
}

func TestOffsetInAnOpenTransactionDoesNotExpire(t *testing.T) {
	// An offset in an open transaction does not expire, and takes effect when the transaction commits.
	runScript(t, "retention_in_a_transaction")
}

func TestUpgradeWithRivalClaims(t *testing.T) {
	runScript(t, "upgrade_with_rival_claims")
}

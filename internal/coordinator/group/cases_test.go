package group

import "testing"

// Each test in this file runs a script from testdata; see runScript.

func TestNullOffsetMetadataIsReturnedAsEmpty(t *testing.T) {
	// Null offset metadata is returned as the empty string, before and after a restart.
	runScript(t, "null_offset_metadata_is_returned_as_empty")
}

func TestLeavingLetsTheRebalanceFinish(t *testing.T) {
	// A rebalance completes as soon as the last member that has not rejoined leaves.
	runScript(t, "leaving_lets_the_rebalance_finish")
}

func TestDepartureSurvivesAFailover(t *testing.T) {
	// The next coordinator does not wait for the session of a member that has left during an unfinished rebalance.
	runScript(t, "departure_survives_a_failover")
}

func TestMemberIDIsRequiredFromVersionFourOn(t *testing.T) {
	// MEMBER_ID_REQUIRED is returned only from JoinGroup v4 on, and never to static members.
	runScript(t, "member_id_is_required_from_version_four_on")
}

func TestNonMembersCommitOnlyToAGroupWithoutMembers(t *testing.T) {
	// Any client may commit to a group without members; otherwise only members may.
	runScript(t, "non_members_commit_only_to_a_group_without_members")
}

func TestStaticMemberThatRestartsInARebalanceFencesItsOldID(t *testing.T) {
	// A static member that restarts in PreparingRebalance waits under a new member ID, and every API fences the old ID.
	runScript(t, "static_member_that_restarts_in_a_rebalance_fences_its_old_id")
}

func TestDescribeAndListCoverUnknownEmptyAndJoiningGroups(t *testing.T) {
	// DescribeGroups and ListGroups handle an unknown group, an Empty group with offsets, and a group with a waiting
	// join.
	runScript(t, "describe_and_list_cover_unknown_empty_and_joining_groups")
}

func TestPartlyRejectedTransactionalCommitLeavesNothingUnstable(t *testing.T) {
	// If one partition of a transactional commit is rejected for its metadata, the others become visible and none stays
	// unstable.
	runScript(t, "partly_rejected_transactional_commit_leaves_nothing_unstable")
}

func TestTransactionalCommitOfANonMemberIsRejected(t *testing.T) {
	// Transactional offset commits are accepted only from members or from producers that send no member identity.
	runScript(t, "transactional_commit_of_a_non_member_is_rejected")
}

func TestCommittedEpochComesBack(t *testing.T) {
	// A commit's leader epoch is returned unchanged, or as -1 if absent, before and after a restart.
	runScript(t, "committed_epoch_comes_back")
}

func TestSecondMemberExtendsTheInitialDelayOnce(t *testing.T) {
	// The initial rebalance delay of 3000 ms is extended once when a second member joins during it.
	runScript(t, "second_member_extends_the_initial_delay_once")
}

func TestRebalanceTimeoutCapsTheInitialDelay(t *testing.T) {
	// A rebalance timeout of 5000 ms caps the extended initial delay.
	runScript(t, "rebalance_timeout_caps_the_initial_delay")
}

func TestJoinCompletesAtOnceWithoutAnInitialDelay(t *testing.T) {
	// Without an initial delay, a single member's join completes immediately.
	runScript(t, "join_completes_at_once_without_an_initial_delay")
}

func TestSessionTimeoutBoundsAreInclusive(t *testing.T) {
	// Session timeouts from 6000 to 1800000 ms are allowed, both inclusive.
	runScript(t, "session_timeout_bounds_are_inclusive")
}

func TestEmptyAndUnknownGroupIDsAreRejected(t *testing.T) {
	// Every membership API rejects an empty group ID, and returns UNKNOWN_MEMBER_ID for an unknown group.
	runScript(t, "empty_and_unknown_group_ids_are_rejected")
}

func TestMismatchedProtocolsAreRejected(t *testing.T) {
	// A join with a mismatched or missing protocol type or protocol list is rejected without changing or creating a
	// group.
	runScript(t, "mismatched_protocols_are_rejected")
}

func TestFullClassicGroupRejectsANewMember(t *testing.T) {
	// A full group rejects a new member and returns an empty member ID.
	runScript(t, "full_classic_group_rejects_a_new_member")
}

func TestLoadedGroupAboveTheSizeLimitRebalances(t *testing.T) {
	// A loaded group that exceeds the size limit rebalances and rejects the last member to rejoin.
	runScript(t, "loaded_group_above_the_size_limit_rebalances")
}

func TestMajoritySelectsTheProtocol(t *testing.T) {
	// Members that prefer a, b and b select protocol b by majority.
	runScript(t, "majority_selects_the_protocol")
}

func TestExpiredSessionStartsARebalance(t *testing.T) {
	// After a member's session expires, the next heartbeat reports the rebalance, which completes when the remaining
	// member rejoins.
	runScript(t, "expired_session_starts_a_rebalance")
}

func TestRemainingMemberLeadsWhenTheLeaderLeaves(t *testing.T) {
	// When the leader leaves, the remaining member becomes the leader.
	runScript(t, "remaining_member_leads_when_the_leader_leaves")
}

func TestJoinWhileCompletingFailsTheWaitingSyncs(t *testing.T) {
	// A join in CompletingRebalance fails the waiting SyncGroup and the leader's late assignment, so both members
	// rejoin.
	runScript(t, "join_while_completing_fails_the_waiting_syncs")
}

func TestLeaderThatNeverSyncsIsRemoved(t *testing.T) {
	// The leader never syncs: after the rebalance timeout it is removed, and the others rejoin.
	runScript(t, "leader_that_never_syncs_is_removed")
}

func TestRepeatedJoinWhileCompletingReturnsTheGeneration(t *testing.T) {
	// A repeated join in CompletingRebalance returns the current generation, with the member list for the leader.
	runScript(t, "repeated_join_while_completing_returns_the_generation")
}

func TestRepeatedJoinWhileStableRebalancesOnlyForTheLeader(t *testing.T) {
	// A repeated join in a Stable group returns the current generation to a follower, but starts a rebalance if the
	// leader sends it.
	runScript(t, "repeated_join_while_stable_rebalances_only_for_the_leader")
}

func TestRestartedStaticFollowerKeepsItsAssignment(t *testing.T) {
	// A restarted static follower keeps its generation and assignment without a rebalance. Its old member ID is fenced.
	runScript(t, "restarted_static_follower_keeps_its_assignment")
}

func TestRestartedStaticLeaderSkipsTheAssignment(t *testing.T) {
	// A restarted static leader gets SkipAssignment with JoinGroup v9. With v8 it gets the old leader ID, so that it
	// acts as a follower.
	runScript(t, "restarted_static_leader_skips_the_assignment")
}

func TestStaticRestartThatChangesTheProtocolRebalances(t *testing.T) {
	// A static member's restart causes a rebalance if it changes the selected protocol.
	runScript(t, "static_restart_that_changes_the_protocol_rebalances")
}

func TestStaticRestartWhileCompletingMakesMembersRejoin(t *testing.T) {
	// A static member's restart in CompletingRebalance makes the members waiting in SyncGroup rejoin.
	runScript(t, "static_restart_while_completing_makes_members_rejoin")
}

func TestStaticRestartFencesItsWaitingJoin(t *testing.T) {
	// A static member's restart fences its previous waiting join.
	runScript(t, "static_restart_fences_its_waiting_join")
}

func TestDuplicateInstanceFencesTheFirst(t *testing.T) {
	// A second process with the same instance ID fences every request of the first. An administrator can remove the
	// member by instance ID.
	runScript(t, "duplicate_instance_fences_the_first")
}

func TestAbsentStaticMemberExpires(t *testing.T) {
	// A static member that does not rejoin is removed when its session expires, which completes the join phase.
	runScript(t, "absent_static_member_expires")
}

func TestCooperativeRebalanceTakesTwoGenerations(t *testing.T) {
	// A cooperative rebalance takes exactly two generations.
	runScript(t, "cooperative_rebalance_takes_two_generations")
}

func TestPendingMemberExpires(t *testing.T) {
	// A pending member that never joins expires after its session timeout, which completes the join phase.
	runScript(t, "pending_member_expires")
}

func TestJoinOfANewMemberTimesOut(t *testing.T) {
	// A new member's join fails, with no member ID, after waiting for 300000 ms.
	runScript(t, "join_of_a_new_member_times_out")
}

func TestSyncMustNameTheProtocol(t *testing.T) {
	// From SyncGroup v5 on, the protocol type and name must match the group's.
	runScript(t, "sync_must_name_the_protocol")
}

func TestFollowerThatSyncsFirstWaitsForTheAssignment(t *testing.T) {
	// If a follower syncs before the leader, both get responses once the assignment is committed.
	runScript(t, "follower_that_syncs_first_waits_for_the_assignment")
}

func TestOmittedMemberGetsAnEmptyAssignment(t *testing.T) {
	// A member omitted by the leader gets an empty assignment, and an assignment for an unknown member is ignored.
	runScript(t, "omitted_member_gets_an_empty_assignment")
}

func TestFailedAppendFailsTheWaitingSyncs(t *testing.T) {
	// If appending the assignment fails, every waiting SyncGroup fails and the group returns to PreparingRebalance.
	runScript(t, "failed_append_fails_the_waiting_syncs")
}

func TestHeartbeatWhilePreparingReportsTheRebalance(t *testing.T) {
	// In PreparingRebalance, a heartbeat returns REBALANCE_IN_PROGRESS, or ILLEGAL_GENERATION for the wrong generation.
	runScript(t, "heartbeat_while_preparing_reports_the_rebalance")
}

func TestLeaveOfSeveralMembersCausesOneRebalance(t *testing.T) {
	// A LeaveGroup for two members and an unknown one causes a single rebalance.
	runScript(t, "leave_of_several_members_causes_one_rebalance")
}

func TestOnlyEmptyGroupsAreDeleted(t *testing.T) {
	// DeleteGroups removes an Empty group with its offsets, and rejects non-empty and unknown groups.
	runScript(t, "only_empty_groups_are_deleted")
}

func TestCommitWithoutMembershipCreatesASimpleGroup(t *testing.T) {
	// A commit without membership creates a simple group that can be listed and described.
	runScript(t, "commit_without_membership_creates_a_simple_group")
}

func TestEmptyGroupRejectsCommitsOfFormerMembers(t *testing.T) {
	// An Empty group accepts a commit from an administrator but not from a former member.
	runScript(t, "empty_group_rejects_commits_of_former_members")
}

func TestMembersCommitExceptWhileCompleting(t *testing.T) {
	// A member may commit in Stable and PreparingRebalance but not in CompletingRebalance; an unknown member never may.
	runScript(t, "members_commit_except_while_completing")
}

func TestOffsetMetadataSizeIsLimitedPerPartition(t *testing.T) {
	// Offset metadata of 4096 characters is accepted and of 4097 rejected, per partition.
	runScript(t, "offset_metadata_size_is_limited_per_partition")
}

func TestCommitsKeepTheSession(t *testing.T) {
	// Offset commits keep a member's session alive.
	runScript(t, "commits_keep_the_session")
}

func TestRetentionStartsWhenTheGroupBecomesEmpty(t *testing.T) {
	// Offset retention starts when a group becomes Empty, and the group is deleted when its offsets expire.
	runScript(t, "retention_starts_when_the_group_becomes_empty")
}

func TestOtherProtocolTypeKeepsItsOffsets(t *testing.T) {
	// The offsets of a non-consumer group do not expire while it has members.
	runScript(t, "other_protocol_type_keeps_its_offsets")
}

func TestSimpleGroupExpires(t *testing.T) {
	// A simple group is deleted when its last commit expires.
	runScript(t, "simple_group_expires")
}

func TestEmptyGroupWithoutOffsetsIsDeleted(t *testing.T) {
	// The next expiration check deletes an Empty group without offsets, even if it has a pending member.
	runScript(t, "empty_group_without_offsets_is_deleted")
}

func TestCommitWithARetentionTimeExpiresByIt(t *testing.T) {
	// An OffsetCommit v4 with a retention time expires accordingly and is stored in value version 1.
	runScript(t, "commit_with_a_retention_time_expires_by_it")
}

func TestOffsetDeleteRejectsSubscribedTopics(t *testing.T) {
	// OffsetDelete rejects subscribed topics and non-consumer groups that have members.
	runScript(t, "offset_delete_rejects_subscribed_topics")
}

func TestTopicDeletionRemovesOnlyItsOffsets(t *testing.T) {
	// Deleting a topic removes its offsets but not those of a recreated topic, and offsets of another topic ID are
	// never returned.
	runScript(t, "topic_deletion_removes_only_its_offsets")
}

func TestCoordinatorChangeFailsWaitingJoinsAndSyncs(t *testing.T) {
	// A coordinator change fails all waiting joins and syncs. Members continue from the last persisted state on the new
	// coordinator.
	runScript(t, "coordinator_change_fails_waiting_joins_and_syncs")
}

func TestAllStaticAbsent(t *testing.T) {
	// If all members are static and none rejoins, the join phase is extended until one does or a session expires.
	runScript(t, "all_static_absent")
}

func TestCreationFails(t *testing.T) {
	// If the record that creates a group cannot be written, the group is removed and waiting requests fail.
	runScript(t, "creation_fails")
}

func TestPendingLeaves(t *testing.T) {
	// A pending member that leaves a Stable group causes a rebalance.
	runScript(t, "pending_leaves")
}

func TestReads(t *testing.T) {
	// Offset fetches see the state at the high watermark, stable fetches wait for it, and neither sees reverted writes.
	runScript(t, "reads")
}

func TestRetries(t *testing.T) {
	// When a retry replaces a waiting request, both get a response.
	runScript(t, "retries")
}

func TestStaticLeaderAbsent(t *testing.T) {
	// A static leader that misses the join phase remains a member, but a member that rejoined becomes the leader.
	runScript(t, "static_leader_absent")
}

func TestStaticFollowerLeaves(t *testing.T) {
	// Leaving by instance ID releases that ID: heartbeats with it fail as unknown, and the next join creates a new
	// member.
	runScript(t, "static_follower_leaves")
}

func TestZeroOffsetRetention(t *testing.T) {
	// In OffsetCommit v2 to v4, a retention time of 0 expires immediately and -1 selects the broker's default.
	runScript(t, "retention_of_nothing")
}

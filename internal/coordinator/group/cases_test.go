package group

import "testing"

// Each test in this file runs a script from testdata; see runScript.

func TestB017_null_metadata(t *testing.T) {
	// Null offset metadata is returned as the empty string, before and after a restart.
	runScript(t, "B017")
}

func TestB019_leaving_lets_the_rebalance_finish(t *testing.T) {
	// A rebalance completes as soon as the last member that has not rejoined leaves.
	runScript(t, "B019")
}

func TestB021_member_id_required_by_version(t *testing.T) {
	// MEMBER_ID_REQUIRED is returned only from JoinGroup v4 on, and never to static members.
	runScript(t, "B021")
}

func TestB048_stand_alone_commits(t *testing.T) {
	// Any client may commit to a group without members; otherwise only members may.
	runScript(t, "B048")
}

func TestB050_static_member_restarts(t *testing.T) {
	// A static member that restarts in PreparingRebalance waits under a new member ID, and every API fences the old ID.
	runScript(t, "B050")
}

func TestB054_describe_and_list(t *testing.T) {
	// DescribeGroups and ListGroups handle an unknown group, an Empty group with offsets, and a group with a waiting
	// join.
	runScript(t, "B054")
}

func TestB072_transaction_partly_rejected(t *testing.T) {
	// If one partition of a transactional commit is rejected for its metadata, the others become visible and none stays
	// unstable.
	runScript(t, "B072")
}

func TestB076_transaction_of_a_non_member(t *testing.T) {
	// Transactional offset commits are accepted only from members or from producers that send no member identity.
	runScript(t, "B076")
}

func TestB093_committed_epoch_comes_back(t *testing.T) {
	// A commit's leader epoch is returned unchanged, or as -1 if absent, before and after a restart.
	runScript(t, "B093")
}

func TestG003_two_members_initial_delay(t *testing.T) {
	// The initial rebalance delay of 3000 ms is extended once when a second member joins during it.
	runScript(t, "G003")
}

func TestG004_short_rebalance_timeout(t *testing.T) {
	// A rebalance timeout of 5000 ms caps the extended initial delay of G003.
	runScript(t, "G004")
}

func TestG005_no_initial_delay(t *testing.T) {
	// Without an initial delay, a single member's join completes immediately.
	runScript(t, "G005")
}

func TestG006_session_timeout_bounds(t *testing.T) {
	// Session timeouts from 6000 to 1800000 ms are allowed, both inclusive.
	runScript(t, "G006")
}

func TestG007_no_such_group(t *testing.T) {
	// Every membership API rejects an empty group ID, and returns UNKNOWN_MEMBER_ID for an unknown group.
	runScript(t, "G007")
}

func TestG009_protocols_rejected(t *testing.T) {
	// A join with a mismatched or missing protocol type or protocol list is rejected without changing or creating a
	// group.
	runScript(t, "G009")
}

func TestG011_group_full(t *testing.T) {
	// A full group rejects a new member and returns an empty member ID.
	runScript(t, "G011")
}

func TestG012_group_too_large_after_load(t *testing.T) {
	// A loaded group that exceeds the size limit rebalances and rejects the last member to rejoin.
	runScript(t, "G012")
}

func TestG013_protocol_vote(t *testing.T) {
	// Members that prefer a, b and b select protocol b by majority.
	runScript(t, "G013")
}

func TestG014_member_dies(t *testing.T) {
	// After a member's session expires, the next heartbeat reports the rebalance, which completes when the remaining
	// member rejoins.
	runScript(t, "G014")
}

func TestG015_leader_leaves(t *testing.T) {
	// When the leader leaves, the remaining member becomes the leader.
	runScript(t, "G015")
}

func TestG016_join_while_completing(t *testing.T) {
	// A join in CompletingRebalance fails the waiting SyncGroup and the leader's late assignment, so both members
	// rejoin.
	runScript(t, "G016")
}

func TestG017_sync_timeout(t *testing.T) {
	// The leader never syncs: after the rebalance timeout it is removed, and the others rejoin.
	runScript(t, "G017")
}

func TestG018_same_join_while_completing(t *testing.T) {
	// A repeated join in CompletingRebalance returns the current generation, with the member list for the leader.
	runScript(t, "G018")
}

func TestG019_same_join_while_stable(t *testing.T) {
	// A repeated join in a Stable group returns the current generation to a follower, but starts a rebalance if the
	// leader sends it.
	runScript(t, "G019")
}

func TestG020_static_follower_restarts(t *testing.T) {
	// A restarted static follower keeps its generation and assignment without a rebalance. Its old member ID is fenced.
	runScript(t, "G020")
}

func TestG021_static_leader_restarts(t *testing.T) {
	// A restarted static leader gets SkipAssignment with JoinGroup v9. With v8 it gets the old leader ID, so that it
	// acts as a follower.
	runScript(t, "G021")
}

func TestG022_static_restart_changes_protocol(t *testing.T) {
	// A static member's restart causes a rebalance if it changes the selected protocol.
	runScript(t, "G022")
}

func TestG023_static_restart_while_completing(t *testing.T) {
	// A static member's restart in CompletingRebalance makes the members waiting in SyncGroup rejoin.
	runScript(t, "G023")
}

func TestG024_static_restart_fences_parked_join(t *testing.T) {
	// A static member's restart fences its previous waiting join.
	runScript(t, "G024")
}

func TestG025_duplicate_instance(t *testing.T) {
	// A second process with the same instance ID fences every request of the first. An administrator can remove the
	// member by instance ID.
	runScript(t, "G025")
}

func TestG026_static_member_absent(t *testing.T) {
	// A static member that does not rejoin is removed when its session expires, which completes the join phase.
	runScript(t, "G026")
}

func TestG027_cooperative(t *testing.T) {
	// A cooperative rebalance takes exactly two generations.
	runScript(t, "G027")
}

func TestG028_pending_member_expires(t *testing.T) {
	// A pending member that never joins expires after its session timeout, which completes the join phase.
	runScript(t, "G028")
}

func TestG029_new_member_parked_too_long(t *testing.T) {
	// A new member's join fails, with no member ID, after waiting for 300000 ms.
	runScript(t, "G029")
}

func TestG030_sync_names_the_protocol(t *testing.T) {
	// From SyncGroup v5 on, the protocol type and name must match the group's.
	runScript(t, "G030")
}

func TestG031_follower_syncs_first(t *testing.T) {
	// If a follower syncs before the leader, both get responses once the assignment is committed.
	runScript(t, "G031")
}

func TestG032_leader_omits_a_member(t *testing.T) {
	// A member omitted by the leader gets an empty assignment, and an assignment for an unknown member is ignored.
	runScript(t, "G032")
}

func TestG033_sync_append_fails(t *testing.T) {
	// If appending the assignment fails, every waiting SyncGroup fails and the group returns to PreparingRebalance.
	runScript(t, "G033")
}

func TestG034_heartbeat_while_preparing(t *testing.T) {
	// In PreparingRebalance, a heartbeat returns REBALANCE_IN_PROGRESS, or ILLEGAL_GENERATION for the wrong generation.
	runScript(t, "G034")
}

func TestG036_leave_several(t *testing.T) {
	// A LeaveGroup for two members and an unknown one causes a single rebalance.
	runScript(t, "G036")
}

func TestG040_delete_groups(t *testing.T) {
	// DeleteGroups removes an Empty group with its offsets, and rejects non-empty and unknown groups.
	runScript(t, "G040")
}

func TestG041_simple_consumer(t *testing.T) {
	// A commit without membership creates a simple group that can be listed and described.
	runScript(t, "G041")
}

func TestG042_commit_to_empty_group(t *testing.T) {
	// An Empty group accepts a commit from an administrator but not from a former member.
	runScript(t, "G042")
}

func TestG044_who_may_commit_when(t *testing.T) {
	// A member may commit in Stable and PreparingRebalance but not in CompletingRebalance; an unknown member never may.
	runScript(t, "G044")
}

func TestG045_metadata_size(t *testing.T) {
	// Offset metadata of 4096 characters is accepted and of 4097 rejected, per partition.
	runScript(t, "G045")
}

func TestG046_commits_keep_the_session(t *testing.T) {
	// Offset commits keep a member's session alive.
	runScript(t, "G046")
}

func TestG047_retention_from_becoming_empty(t *testing.T) {
	// Offset retention starts when a group becomes Empty, and the group is deleted when its offsets expire.
	runScript(t, "G047")
}

func TestG049_other_type_keeps_offsets(t *testing.T) {
	// The offsets of a non-consumer group do not expire while it has members.
	runScript(t, "G049")
}

func TestG050_simple_group_expires(t *testing.T) {
	// A simple group is deleted when its last commit expires.
	runScript(t, "G050")
}

func TestG051_empty_group_without_offsets(t *testing.T) {
	// The next expiration check deletes an Empty group without offsets, even if it has a pending member.
	runScript(t, "G051")
}

func TestG052_retention_of_the_commit(t *testing.T) {
	// An OffsetCommit v4 with a retention time expires accordingly and is stored in value version 1.
	runScript(t, "G052")
}

func TestG053_offset_delete(t *testing.T) {
	// OffsetDelete rejects subscribed topics and non-consumer groups that have members.
	runScript(t, "G053")
}

func TestG054_topic_deleted(t *testing.T) {
	// Deleting a topic removes its offsets but not those of a recreated topic, and offsets of another topic ID are
	// never returned.
	runScript(t, "G054")
}

func TestG055_coordinator_moves(t *testing.T) {
	// A coordinator change fails all waiting joins and syncs. Members continue from the last persisted state on the new
	// coordinator.
	runScript(t, "G055")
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

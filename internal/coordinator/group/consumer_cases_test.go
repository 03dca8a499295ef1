package group

import "testing"

func TestC005_changing_protocol_when_empty(t *testing.T) {
	// A heartbeat or leave for an unknown group fails, and an empty group can switch protocols.
	runScript(t, "C005")
}

func TestC006_first_member(t *testing.T) {
	// The first member gets all partitions in epoch 2, which writes record types 5, 3, 7, 6 and 8.
	runScript(t, "C006")
}

func TestC007_second_member(t *testing.T) {
	// A second member gets half of the partitions only after the first acknowledges their revocation.
	runScript(t, "C007")
}

func TestC008_assignment_interval(t *testing.T) {
	// With an assignment interval of 1000 ms, a member that joins 300 ms after a target assignment waits for the next
	// one.
	runScript(t, "C008")
}

func TestC009_lost_reply(t *testing.T) {
	// A member that missed a response may use its previous epoch if it owns only assigned partitions; any other epoch
	// mismatch is fenced.
	runScript(t, "C009")
}

func TestC010_member_dies(t *testing.T) {
	// A member whose session expires loses its partitions to the other member and must rejoin.
	runScript(t, "C010")
}

func TestC011_revocation_too_slow(t *testing.T) {
	// A member that does not revoke partitions within its rebalance timeout is removed even if it sends heartbeats.
	runScript(t, "C011")
}

func TestC012_static_leave_and_return(t *testing.T) {
	// A static member that leaves temporarily keeps its partitions until its session expires. A process that joins with
	// its instance ID inherits them and fences the old one.
	runScript(t, "C012")
}

func TestC013_instance_in_use(t *testing.T) {
	// A join with an instance ID that is in use is rejected without affecting the owner.
	runScript(t, "C013")
}

func TestC014_C015_C016_acknowledging(t *testing.T) {
	// Only an owned-partition list that omits the partitions acknowledges their revocation. The new owner gets them in
	// its next heartbeat, after which only full heartbeats return the assignment.
	runScript(t, "C014")
}

func TestC017_C018_names_change(t *testing.T) {
	// Unsubscribing from a topic revokes it in the same heartbeat and bumps the epoch; a rack or timeout change is
	// persisted without a bump.
	runScript(t, "C017")
}

func TestC019_C020_topics_change(t *testing.T) {
	// The next heartbeat assigns added partitions and removes those of a deleted topic.
	runScript(t, "C019")
}

func TestC024_regular_expressions(t *testing.T) {
	// A regular expression takes effect once resolved. Resolution and new matching topics bump the epoch; an invalid
	// expression is rejected.
	runScript(t, "C024")
}

func TestC026_commits_across_epochs(t *testing.T) {
	// A commit with an older member epoch is accepted only if the member has owned all its partitions since that epoch.
	// OffsetCommit below v9 is rejected.
	runScript(t, "C026")
}

func TestC032_load(t *testing.T) {
	// Loading restores every member and restarts its session and rebalance timers.
	runScript(t, "C032")
}

func TestC028_upgrade_and_downgrade(t *testing.T) {
	// A classic group is upgraded when a consumer-protocol member joins, and downgraded when it leaves.
	runScript(t, "C028")
}

func TestC029_policies(t *testing.T) {
	// The migration policy can forbid upgrading a classic group and downgrading a consumer group.
	runScript(t, "C029")
}

func TestC030_classic_requests_in_a_consumer_group(t *testing.T) {
	// A consumer group rejects SyncGroup and Heartbeat before the join, with the wrong generation, or from a
	// consumer-protocol member.
	runScript(t, "C030")
}

func TestC021_full_group(t *testing.T) {
	// A full group rejects a new member but accepts a returning static member.
	runScript(t, "C021")
}

func TestB115_fenced_members_come_back(t *testing.T) {
	// A member two epochs behind is fenced, and gets its full assignment when it rejoins at epoch 0, in every
	// reconciliation state.
	runScript(t, "B115")
}

func TestB117_no_partition_before_it_is_free(t *testing.T) {
	// A partition is not reassigned until its owner revokes it or exceeds its rebalance timeout.
	runScript(t, "B117")
}

func TestB119_subscriptions_change(t *testing.T) {
	// Every subscription or topic change bumps the epoch, and the next assignment contains only existing, subscribed
	// topics.
	runScript(t, "B119")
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

func TestDowngradeByAStaticMember(t *testing.T) {
	// The group is downgraded when its last consumer-protocol member, a static one, rejoins with the classic protocol.
	runScript(t, "downgrade_by_a_static_member")
}

func TestOnlyClassicMembersLeft(t *testing.T) {
	// If downgrades are disabled, the classic members rejoin to take over the partitions of a departed member.
	runScript(t, "only_classic_members_left")
}

func TestB149_retention_in_a_transaction(t *testing.T) {
	// An offset in an open transaction does not expire, and takes effect when the transaction commits.
	runScript(t, "retention_in_a_transaction")
}

func TestUpgradeWithRivalClaims(t *testing.T) {
	runScript(t, "upgrade_with_rival_claims")
}

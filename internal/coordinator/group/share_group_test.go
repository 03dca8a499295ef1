package group

import "testing"

func TestShareMembersJoinAndLeave(t *testing.T)       { runScript(t, "share_members") }
func TestShareAssignmentsFollowChanges(t *testing.T)  { runScript(t, "share_assignments") }
func TestSharePartitionsAreInitialized(t *testing.T)  { runScript(t, "share_initialization") }
func TestShareSessionsExpire(t *testing.T)            { runScript(t, "share_sessions") }
func TestShareOffsetsAreResetAndDeleted(t *testing.T) { runScript(t, "share_admin") }
func TestShareGroupsRespectLimits(t *testing.T)       { runScript(t, "share_limits") }

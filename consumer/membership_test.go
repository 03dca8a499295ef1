package consumer

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The three ways in which a member rebalances.
func eager(o *Options)       { o.Assignors = []Assignor{RangeAssignor, CooperativeStickyAssignor} }
func cooperative(o *Options) { o.Assignors = []Assignor{CooperativeStickyAssignor} }
func serverSide(o *Options)  { o.Protocol = ConsumerProtocol }

func static(o *Options) { o.GroupInstanceID = "i" }

// subscribe opens a member that commits automatically, but not periodically.
func (v *virtualCluster) subscribe(changes ...func(*Options)) {
	v.open(func(o *Options) {
		o.Topics, o.DisableAutoCommit, o.AutoCommitInterval = []string{"t"}, false, time.Hour
		for _, change := range changes {
			change(o)
		}
	})
}

// joinAndRead subscribes, reads both partitions for a second and clears the history.
func (v *virtualCluster) joinAndRead(changes ...func(*Options)) {
	v.t.Helper()
	v.subscribe(changes...)
	v.wantRecords(time.Second, 20)
	v.locked(func() { v.history = nil })
}

const (
	firstJoin      = `join ""; join "m1"; sync m1 1; assigned [t-0 t-1]`
	secondJoin     = `join ""; join "m2"; sync m2 2; assigned [t-0 t-1]`
	firstHeartbeat = "epoch 0 subscribes [t] owns []; assigned [t-0 t-1]; epoch 1 owns [0 1]"
	newHeartbeat   = "epoch 0 subscribes [t] owns []; assigned [t-0 t-1]; epoch 2 owns [0 1]"
)

// A member commits and calls OnRevoked before it tells the coordinator that it has released a partition.
func TestRebalanceOrder(t *testing.T) {
	for name, c := range map[string]struct {
		protocol                  func(*Options)
		join, shrink, grow, leave string
		rebalances                int
	}{
		"eager": {
			eager, firstJoin,
			`commit 1 [0:10@5 1:10@5]; revoked [t-0 t-1]; join "m1"; sync m1 2; assigned [t-0]`,
			`commit 2 [0:10@5]; revoked [t-0]; join "m1"; sync m1 3; assigned [t-0 t-1]`,
			"commit 3 [0:10@5 1:12@5]; revoked [t-0 t-1]; leave m1", 3,
		},
		"cooperative": {
			cooperative, firstJoin,
			`join "m1"; sync m1 2; commit 2 [0:10@5 1:10@5]; revoked [t-1]; assigned []; join "m1"; sync m1 3; assigned []`,
			`join "m1"; sync m1 4; assigned [t-1]`,
			"commit 4 [0:10@5 1:12@5]; revoked [t-0 t-1]; leave m1", 4,
		},
		"KIP-848": {
			serverSide, firstHeartbeat,
			"commit 2 [0:10@5 1:10@5]; revoked [t-1]; epoch 2 owns [0]; epoch 2 owns [0]",
			"assigned [t-1]; epoch 3 owns [0 1]",
			"commit 3 [0:10@5 1:12@5]; revoked [t-0 t-1]; epoch -1", 2,
		},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.subscribe(c.protocol)
			v.idle(time.Second)
			v.wantHistory("") // a member joins in its first Poll
			v.wantRecords(time.Second, 20)
			v.wantHistory(c.join)
			v.reassign(0)
			v.wantRecords(3*time.Second, 0)
			v.wantHistory(c.shrink)
			v.grow(1, 12)
			v.reassign(0, 1)
			v.wantRecords(3*time.Second, 2)
			v.wantHistory(c.grow)
			v.want("rebalances", v.Stats().Rebalances, fmt.Sprint(c.rebalances))
			v.ok(v.Close(context.Background()))
			v.wantHistory(c.leave)
			v.ok(v.Close(context.Background()))
			v.wantHistory("")
		})
	}
}

// A removed member loses its partitions without a commit. Errors that a retry cannot fix reach Poll.
func TestGroupErrorCodes(t *testing.T) {
	const (
		lost   = "lost [t-0 t-1]; "
		rejoin = `join "m1"; sync m1 2; assigned []`
		third  = `join ""; join "m2"; sync m2 3; assigned [t-0 t-1]`
	)
	for _, c := range []struct {
		api      kmsg.Key
		code     int16
		history  string
		reported bool
	}{
		{kmsg.Heartbeat, codeTimedOut, "", false},
		{kmsg.Heartbeat, codeUnknownMemberID, lost + secondJoin, false},
		{kmsg.Heartbeat, codeIllegalGeneration, lost + `join "m1"; sync m1 2; assigned [t-0 t-1]`, false},
		{kmsg.Heartbeat, codeGroupDenied, rejoin, true},
		{kmsg.JoinGroup, codeTimedOut, `join "m1"; ` + rejoin, false},
		{kmsg.JoinGroup, codeRebalanceInProgress, `join "m1"; ` + rejoin, false},
		{kmsg.JoinGroup, codeUnknownMemberID, `join "m1"; ` + lost + secondJoin, false},
		{kmsg.JoinGroup, codeGroupDenied, `join "m1"; ` + rejoin, true},
		{kmsg.SyncGroup, codeTimedOut, `join "m1"; sync m1 2; join "m1"; sync m1 3; assigned []`, false},
		{kmsg.SyncGroup, codeRebalanceInProgress, `join "m1"; sync m1 2; join "m1"; sync m1 3; assigned []`, false},
		{kmsg.SyncGroup, codeUnknownMemberID, `join "m1"; sync m1 2; ` + lost + third, false},
		{kmsg.SyncGroup, codeIllegalGeneration,
			`join "m1"; sync m1 2; ` + lost + `join "m1"; sync m1 3; assigned [t-0 t-1]`, false},
		{kmsg.SyncGroup, codeGroupDenied, `join "m1"; sync m1 2; join "m1"; sync m1 3; assigned []`, true},
		{kmsg.ConsumerGroupHeartbeat, codeTimedOut, "epoch 1 subscribes [t] owns [0 1]", false},
		{kmsg.ConsumerGroupHeartbeat, codeUnknownMemberID, lost + newHeartbeat, false},
		{kmsg.ConsumerGroupHeartbeat, codeFencedMemberEpoch, lost + newHeartbeat, false},
		{kmsg.ConsumerGroupHeartbeat, int16(CodeGroupIDNotFound), lost + newHeartbeat, false},
		{kmsg.ConsumerGroupHeartbeat, codeGroupDenied, lost + newHeartbeat, true},
	} {
		virtually(t, fmt.Sprint(c.api.Name(), " ", c.code), func(t *testing.T, v *virtualCluster) {
			if c.api == kmsg.ConsumerGroupHeartbeat {
				v.joinAndRead(serverSide)
			} else {
				v.joinAndRead(cooperative)
			}
			if v.fail(c.api, c.code); c.api == kmsg.JoinGroup || c.api == kmsg.SyncGroup {
				v.reassign(0, 1)
			}
			_, errs := v.consume(4 * time.Second)
			v.wantHistory(c.history)
			if c.reported {
				wantError[*GroupError](t, errors.Join(errs...), kerr.ErrorForCode(c.code))
			} else if errs != nil {
				t.Error(errs)
			}
			// The sticky assignors must not trust the claims of a member that was removed.
			joins, _ := sent[*kmsg.JoinGroupRequest](v)
			for _, join := range joins {
				removed := join.MemberID != "m1"
				if s := subscriptionIn(v, join); removed && (s.Generation != -1 || len(s.OwnedPartitions) > 0) {
					t.Errorf("%q claims %+v", join.MemberID, s)
				}
			}
			beats, _ := sent[*kmsg.ConsumerGroupHeartbeatRequest](v)
			for _, beat := range beats {
				if beat.MemberID != beats[0].MemberID || beat.MemberID == "AAAAAAAAAAAAAAAAAAAAAA" ||
					beat.MemberID == "" {
					t.Fatalf("member ID %q after %q; it must be random and last (KIP-1082)", beat.MemberID,
						beats[0].MemberID)
				}
			}
		})
	}
}

// A member that rejoined after FENCED_INSTANCE_ID would fence the instance that has replaced it, and so on forever.
func TestAFatalErrorStopsTheConsumer(t *testing.T) {
	for api, codes := range map[kmsg.Key][]ErrorCode{
		kmsg.Heartbeat: {CodeFencedInstanceID},
		kmsg.SyncGroup: {CodeFencedInstanceID, CodeInconsistentGroupProtocol},
		kmsg.JoinGroup: {CodeFencedInstanceID, CodeInconsistentGroupProtocol, CodeInvalidGroupID, CodeInvalidSessionTimeout},
		kmsg.ConsumerGroupHeartbeat: {
			CodeFencedInstanceID, CodeUnreleasedInstanceID, CodeUnsupportedAssignor, CodeUnsupportedVersion,
			CodeInvalidRequest,
		},
	} {
		for _, code := range codes {
			virtually(t, fmt.Sprint(api.Name(), " ", int16(code)), func(t *testing.T, v *virtualCluster) {
				protocol := cooperative
				if api == kmsg.ConsumerGroupHeartbeat {
					protocol = serverSide
				}
				v.joinAndRead(protocol, static)
				v.fail(api, int16(code))
				if api == kmsg.JoinGroup || api == kmsg.SyncGroup {
					v.reassign(0, 1)
				}
				_, errs := v.consume(time.Hour)
				if len(errs) != 1 || !IsFatal(errs[0]) || time.Since(v.began) > time.Minute {
					t.Fatalf("Records yielded %v and ended after %v; want it to end with a fatal error", errs,
						time.Since(v.began))
				}
				wantError[*GroupError](t, errs[0], code)
				v.want("prefixes in the message", strings.Count(errs[0].Error(), "consumer: "), "1")
				v.locked(func() {
					v.want("the last step", v.history[len(v.history)-1], "lost [t-0 t-1]")
					v.history = nil
				})

				v.idle(time.Minute)
				_, err := v.Poll(v.within(time.Second))
				wantIs(t, err, errs[0])
				v.ok(v.Close(context.Background()))
				v.wantHistory("") // it neither joins nor commits nor leaves
			})
		}
	}
}

func subscriptionIn(v *virtualCluster, join *kmsg.JoinGroupRequest) (s kmsg.ConsumerMemberMetadata) {
	v.ok(s.ReadFrom(join.Protocols[0].Metadata))
	return s
}

func TestGroupRequestsCarryTheOptions(t *testing.T) {
	options := func(o *Options) {
		o.SessionTimeout, o.MaxPollInterval, o.ClientRack, o.RemoteAssignor = 6*time.Second, time.Minute, "r", "range"
	}
	virtually(t, "classic", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(options, static, func(o *Options) { o.Assignors = []Assignor{StickyAssignor, RangeAssignor} })
		v.reassign(0)
		v.wantRecords(6*time.Second, 0)
		joins, _ := sent[*kmsg.JoinGroupRequest](v)
		j := joins[1]
		v.want("join", []any{j.Group, *j.InstanceID, j.ProtocolType, j.SessionTimeoutMillis, j.RebalanceTimeoutMillis,
			j.Protocols[0].Name, j.Protocols[1].Name}, "[g i consumer 6000 60000 sticky range]")
		var sticky kmsg.StickyMemberMetadata // an eager member reports the partitions that it had (KIP-54)
		v.ok(sticky.ReadFrom(subscriptionIn(v, j).UserData))
		v.want("previous assignment", sticky, "{[{t [0 1]}] 1}")
		syncs, _ := sent[*kmsg.SyncGroupRequest](v)
		v.want("sync", []any{*syncs[0].InstanceID, *syncs[0].ProtocolType, *syncs[0].Protocol,
			syncs[0].GroupAssignment}, "[i consumer sticky []]")
		beats, times := sent[*kmsg.HeartbeatRequest](v)
		v.want("heartbeats", times, "[2s 4s 6s]")
		v.want("heartbeat", []any{beats[2].Group, beats[2].MemberID, beats[2].Generation, *beats[2].InstanceID},
			"[g m1 2 i]")
		commits, _ := sent[*kmsg.OffsetCommitRequest](v)
		v.want("commit", []any{commits[0].MemberID, *commits[0].InstanceID}, "[m1 i]")
		fetches, _ := sent[*kmsg.OffsetFetchRequest](v)
		f := fetches[0]
		v.want("offset fetch", []any{f.RequireStable, f.Groups[0].MemberID, f.Groups[0].MemberEpoch}, "[true <nil> -1]")
		v.locked(func() { v.history = nil })
		v.ok(v.Close(context.Background()))
		v.wantHistory("commit 2 [0:10@5]; revoked [t-0]") // a static member keeps its place (KIP-345)
	})
	virtually(t, "KIP-848", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.ConsumerGroupHeartbeatRequest, r *kmsg.ConsumerGroupHeartbeatResponse) {
			r.MemberID = new("given")
		})
		v.joinAndRead(options, static, serverSide)
		v.wantRecords(6*time.Second, 0)
		v.ok(v.Close(context.Background()))
		v.wantHistory("commit 1 [0:10@5 1:10@5]; revoked [t-0 t-1]; epoch -2")
		beats, times := sent[*kmsg.ConsumerGroupHeartbeatRequest](v)
		v.want("heartbeats", times, "[0s 0s 2.9s 5.8s 7s]")
		first, later, last := beats[0], beats[2], beats[4]
		v.want("first", []any{first.Group, *first.InstanceID, *first.RackID, *first.ServerAssignor,
			first.RebalanceTimeoutMillis}, "[g i r range 60000]")
		v.want("later", []any{later.MemberID, later.RackID, later.ServerAssignor, later.RebalanceTimeoutMillis},
			"[given <nil> <nil> -1]")
		v.want("last", []any{last.Group, last.MemberID, *last.InstanceID}, "[g given i]")
		v.want("coordinator lookups", len(timesOf[*kmsg.FindCoordinatorRequest](v)) <= 2, "true")
		fetches, _ := sent[*kmsg.OffsetFetchRequest](v)
		v.want("offset fetch", []any{*fetches[0].Groups[0].MemberID, fetches[0].Groups[0].MemberEpoch}, "[given 1]")
	})
	virtually(t, "KIP-848 defaults", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.ConsumerGroupHeartbeatRequest, r *kmsg.ConsumerGroupHeartbeatResponse) {
			r.MemberID, r.HeartbeatIntervalMillis = new(""), 0
		})
		v.assigned = nil
		v.subscribe(serverSide)
		v.wantRecords(4*time.Second, 0)
		v.wantHistory("epoch 0 subscribes [t] owns []; assigned []; epoch 1 owns []")
		beats, times := sent[*kmsg.ConsumerGroupHeartbeatRequest](v)
		v.want("heartbeats", times, "[0s 0s 3s]")
		v.want("fields", []any{beats[0].InstanceID, beats[0].RackID, beats[0].ServerAssignor,
			beats[2].MemberID == beats[0].MemberID}, "[<nil> <nil> <nil> true]")
		v.ok(v.Close(context.Background()))
		v.wantHistory("epoch -1")
	})
}

func TestGroupRetriesBackOff(t *testing.T) {
	gaps := func(v *virtualCluster, times []time.Duration, jitter bool, limits ...time.Duration) {
		v.t.Helper()
		for i, limit := range limits {
			if gap := times[i+1] - times[i]; gap > limit || gap < limit/2 || (!jitter && gap != limit) {
				v.t.Errorf("requests at %v, want gaps of %v", times, limits)
			}
		}
	}
	timeouts := slices.Repeat([]int16{codeTimedOut}, 6)
	virtually(t, "JoinGroup", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.JoinGroup, timeouts...)
		v.subscribe()
		v.wantRecords(4*time.Second, 20)
		gaps(v, timesOf[*kmsg.JoinGroupRequest](v), true, 100*ms, 200*ms, 400*ms, 800*ms, time.Second, time.Second, 0)
		// A rebalance resets the delay and has none itself. After a fatal error the delay is the longest.
		v.reassign(0)
		v.fail(kmsg.JoinGroup, codeTimedOut, codeGroupDenied)
		v.fail(kmsg.SyncGroup, codeRebalanceInProgress)
		v.consume(5 * time.Second)
		gaps(v, timesOf[*kmsg.JoinGroupRequest](v), true, 100*ms, time.Second, 0)
	})
	virtually(t, "ConsumerGroupHeartbeat", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.ConsumerGroupHeartbeat, timeouts...)
		v.subscribe(serverSide)
		v.wantRecords(4*time.Second, 20)
		gaps(v, timesOf[*kmsg.ConsumerGroupHeartbeatRequest](v), false, 100*ms, 200*ms, 400*ms, 800*ms, time.Second)
		v.want("a failure repeats the coordinator lookup", len(timesOf[*kmsg.FindCoordinatorRequest](v)) >= 7, "true")
	})
}

// Poll reports a coordinator that has failed for two request timeouts in a row, and a denied group at once.
func TestCoordinatorOutageIsReported(t *testing.T) {
	short := func(o *Options) { o.RequestTimeout = 5 * time.Second }
	for api, protocol := range map[kmsg.Key]func(*Options){
		kmsg.Heartbeat: eager, kmsg.ConsumerGroupHeartbeat: serverSide,
	} {
		virtually(t, api.Name(), func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(protocol, short)
			for range 3 {
				v.fail(api, codeTimedOut)
				v.wantRecords(9*time.Second, 0)
			}
			v.fail(api, slices.Repeat([]int16{codeTimedOut}, 100)...)
			v.wantRecords(10*time.Second, 0)
			_, errs := v.consume(7 * time.Second)
			v.want("errors", len(errs), "1")
			wantError[*GroupError](t, errors.Join(errs...), ErrUnavailable)
			v.want("assignment", v.Assignment(), "[t-0 t-1]")
		})
		virtually(t, api.Name()+" without a connection", func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(protocol, short)
			v.setDown(true)
			_, errs := v.consume(time.Minute)
			wantError[*GroupError](t, errors.Join(errs...), ErrUnavailable)
			v.setDown(false)
			v.grow(0, 11)
			records, _ := v.consume(20 * time.Second)
			v.want("records", records, "1")
		})
		virtually(t, api.Name()+" denied", func(t *testing.T, v *virtualCluster) {
			v.fail(kmsg.FindCoordinator, codeTimedOut, codeGroupDenied)
			v.subscribe(protocol)
			records, errs := v.consume(5 * time.Second)
			v.want("records and errors", []int{records, len(errs)}, "[20 1]")
			wantError[*GroupError](t, errors.Join(errs...), kerr.GroupAuthorizationFailed)
		})
	}
}

func TestMaxPollInterval(t *testing.T) {
	interval := func(o *Options) { o.MaxPollInterval = 10 * time.Second }
	for name, c := range map[string]struct {
		protocol      func(*Options)
		leave, rejoin string
	}{
		"classic": {eager, "leave m1", secondJoin},
		"KIP-848": {serverSide, "epoch -1", newHeartbeat},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(c.protocol, interval)
			v.wantRecords(20*time.Second, 0) // waiting in Poll does not count
			v.idle(9 * time.Second)
			v.wantHistory("")
			v.idle(4 * time.Second)
			v.wantHistory(c.leave)
			v.want("assignment", v.Assignment(), "[]")
			wantError[*NotAssignedError](t, v.CommitPositions(v.within(time.Second),
				map[TopicPartition]Position{tp0: {10, epoch(5)}}), nil)
			v.wantRecords(time.Second, 20)
			v.wantHistory("lost [t-0 t-1]; " + c.rejoin)
			v.idle(14 * time.Second)
			v.locked(func() { v.history = nil })
			v.ok(v.Close(context.Background()))
			v.wantHistory("lost [t-0 t-1]")
		})
		virtually(t, name+" in a rebalance", func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(c.protocol, interval)
			v.reassign(0)
			v.idle(9 * time.Second)
			classic, _ := sent[*kmsg.HeartbeatRequest](v)
			nextGen, _ := sent[*kmsg.ConsumerGroupHeartbeatRequest](v)
			if len(classic) > 0 {
				v.want("heartbeats while the revocation waits for Poll", []any{len(classic), classic[2].MemberID},
					"[3 m1]")
			} else {
				v.want("heartbeats while the revocation waits for Poll", len(nextGen), "5")
			}
			v.idle(4 * time.Second)
			v.wantHistory(c.leave)
			v.wantRecords(time.Second, 10)
			v.want("assignment", v.Assignment(), "[t-0]")
		})
		virtually(t, name+" in a slow callback", func(t *testing.T, v *virtualCluster) {
			v.joinAndRead(c.protocol, interval, func(o *Options) {
				o.OnRevoked = func(context.Context, []TopicPartition) { <-time.After(20 * time.Second) }
			})
			v.reassign(0)
			v.wantRecords(30*time.Second, 0)
			beats := len(timesOf[*kmsg.HeartbeatRequest](v)) + len(timesOf[*kmsg.ConsumerGroupHeartbeatRequest](v))
			v.want("heartbeats continue", beats >= 9, "true")
			v.want("assignment", v.Assignment(), "[t-0]")
		})
	}
}

func TestFencingDuringARevocationLosesThePartitions(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide, func(o *Options) { o.DisableAutoCommit = true })
		v.reassign(0)
		v.fail(kmsg.ConsumerGroupHeartbeat, codeNone, codeTimedOut, codeFencedMemberEpoch)
		v.idle(15 * time.Second)
		v.wantHistory("epoch 2 subscribes [t] owns [0 1]")
		v.want("heartbeats", timesOf[*kmsg.ConsumerGroupHeartbeatRequest](v), "[0s 0s 2.9s 5.9s 8.9s]")
		v.consume(time.Second)
		v.wantHistory("lost [t-0 t-1]; epoch 0 subscribes [t] owns []; assigned [t-0]; epoch 3 owns [0]")
	})
}

func TestFailedCommitOfRevokedPartitionsIsReported(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative)
		v.reassign(0)
		v.fail(kmsg.OffsetCommit, codeGroupDenied, codeGroupDenied)
		_, errs := v.consume(4 * time.Second)
		wantError[*GroupError](t, errors.Join(errs...), kerr.GroupAuthorizationFailed)
		wantError[*CommitError](t, v.Close(context.Background()), kerr.GroupAuthorizationFailed)
	})
}

// No record of a partition is delivered between the start of its last commit and its revocation.
func TestPartitionIsHeldDuringItsLastCommit(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative)
		v.reassign(0)
		v.fail(kmsg.OffsetCommit, slices.Repeat([]int16{codeTimedOut}, 4)...)
		v.wantRecords(2100*ms, 0)
		v.grow(1, 15)
		for range 200 {
			v.wantRecords(10*ms, 0)
		}
		v.want("commits", len(timesOf[*kmsg.OffsetCommitRequest](v)), "5")
		v.want("assignment", v.Assignment(), "[t-0]")
	})
}

func TestGroupLeaderAssignsAndWatchesPartitions(t *testing.T) {
	lead := func(v *virtualCluster, skip bool) {
		edit(v, func(q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) {
			r.LeaderID, r.SkipAssignment, skip = r.MemberID, skip, false
			for _, m := range []struct {
				id       string
				instance *string
			}{{"z", nil}, {"y", new("b")}, {r.MemberID, nil}, {"zz", new("a")}} {
				r.Members = append(r.Members, kmsg.JoinGroupResponseMember{
					MemberID: m.id, InstanceID: m.instance, ProtocolMetadata: q.Protocols[0].Metadata,
				})
			}
		})
	}
	plans := func(v *virtualCluster) (all []map[string][]int32) {
		syncs, _ := sent[*kmsg.SyncGroupRequest](v)
		for _, sync := range syncs {
			plan := map[string][]int32{}
			for _, a := range sync.GroupAssignment {
				partitions, err := kgo.ParseConsumerSyncAssignment(a.MemberAssignment)
				v.ok(err)
				plan[a.MemberID] = partitions["t"]
			}
			all = append(all, plan)
		}
		return all
	}
	roundRobin := func(o *Options) { o.Assignors, o.MetadataMaxAge = []Assignor{RoundRobinAssignor}, 10*time.Second }
	virtually(t, "static members come first", func(t *testing.T, v *virtualCluster) {
		lead(v, false)
		v.joinAndRead(roundRobin)
		v.set(func() { v.logs = append(v.logs, v.logs[0]) })
		v.wantRecords(30*time.Second, 0)
		v.want("plans", plans(v), "[map[m1:[] y:[1] z:[] zz:[0]] map[m1:[2] y:[1] z:[] zz:[0]]]")
	})
	virtually(t, "a restarted static leader keeps the assignment", func(t *testing.T, v *virtualCluster) {
		lead(v, true)
		v.joinAndRead(roundRobin, static)
		v.want("plans", plans(v), "[map[]]")
	})
	virtually(t, "unless it lacks partitions", func(t *testing.T, v *virtualCluster) {
		lead(v, true)
		v.assigned = []int32{0}
		v.subscribe(roundRobin, static)
		v.consume(time.Second)
		v.want("plans", plans(v), "[map[] map[m1:[] y:[1] z:[] zz:[0]]]")
	})
	for name, damage := range map[string]func(*kmsg.JoinGroupResponse){
		"unknown assignor": func(r *kmsg.JoinGroupResponse) { r.Protocol = new("custom") },
		"no assignor":      func(r *kmsg.JoinGroupResponse) { r.Protocol = nil },
		"unreadable subscription": func(r *kmsg.JoinGroupResponse) {
			r.LeaderID, r.Members = r.MemberID, []kmsg.JoinGroupResponseMember{{ProtocolMetadata: []byte{1}}}
		},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			edit(v, func(_ *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) { damage(r) })
			v.subscribe()
			_, errs := v.consume(100 * ms)
			wantError[*GroupError](t, errors.Join(errs...), nil)
			v.wantHistory(`join ""; join "m1"`)
		})
	}
}

func TestSubscriptionChangesReachTheCoordinatorAtOnce(t *testing.T) {
	virtually(t, "classic", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative)
		v.ok(v.Subscribe("u", "t", "u"))
		v.wantRecords(ms, 0)
		joins, _ := sent[*kmsg.JoinGroupRequest](v)
		s := subscriptionIn(v, joins[len(joins)-1])
		v.want("subscription", []any{s.Topics, s.OwnedPartitions, s.Generation}, "[[t u] [{t [0 1]}] 1]")
		// The missing topic is looked for with a growing delay, not once per metadata.max.age.ms.
		sent[*kmsg.MetadataRequest](v)
		v.wantRecords(10*time.Second, 0)
		if n := len(timesOf[*kmsg.MetadataRequest](v)); n < 10 || n > 15 {
			t.Errorf("%d metadata requests in 10 s", n)
		}
	})
	virtually(t, "KIP-848", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide)
		v.ok(v.Subscribe())
		v.wantHistory("epoch 1 subscribes []")
		v.ok(v.SubscribePattern(regexp.MustCompile("|t")))
		v.wantHistory("epoch 1 subscribes [t]")
		v.ok(v.SubscribePattern(regexp.MustCompile("")))
		v.wantHistory("epoch 1 subscribes []")
	})
	virtually(t, "a pattern is matched before the first join", func(t *testing.T, v *virtualCluster) {
		v.subscribe(serverSide, func(o *Options) { o.Topics, o.TopicPattern = nil, regexp.MustCompile(".*") })
		v.wantRecords(time.Second, 20)
		v.wantHistory(firstHeartbeat)
	})
	virtually(t, "a waiting Poll joins", func(t *testing.T, v *virtualCluster) {
		v.open(nil)
		time.AfterFunc(time.Second, func() { _ = v.Subscribe("t") })
		v.wantRecords(1001*ms, 20)
		v.wantHistory(firstJoin)
	})
}

// A KIP-848 assignment names topics by ID. It is acknowledged only when metadata has resolved all of them.
func TestAssignmentWaitsForTheTopicName(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide)
		known := [16]byte{1}
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) { r.Topics[0].TopicID = known })
		v.set(func() { v.id, v.logs[0].hw = [16]byte{2}, 3 })
		v.reassign(0)
		v.consume(2500 * ms)
		v.want("assignment", v.Assignment(), "[]")
		v.locked(func() { known, v.history = v.id, nil })
		v.locked(func() { clear(v.scriptedCluster.commits) })
		records, _ := v.consume(200 * ms)
		v.want("records", records, "3")
		v.wantHistory("assigned [t-0]; epoch 2 owns [0]")
	})
}

func TestSubscribeAndAssignExcludeEachOther(t *testing.T) {
	virtually(t, "assigned", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		wantIs(t, v.Subscribe("t"), errAssignAndSubscribe)
		v.ok(v.Assign())
		v.ok(v.Subscribe("t"))
		wantIs(t, v.Assign(tp0), errAssignAndSubscribe)
		v.ok(v.Close(context.Background()))
		v.wantHistory("") // it never polled
		wantIs(t, v.Subscribe("t"), ErrClosed)
		wantIs(t, v.Assign(tp0), ErrClosed)
	})
	virtually(t, "without a group", func(t *testing.T, v *virtualCluster) {
		v.open(func(o *Options) { o.GroupID = "" })
		if v.Subscribe("t") == nil || v.Commit(v.within(time.Second)) == nil {
			t.Error("Subscribe and Commit must fail")
		}
	})
}

func TestCloseAfterAnIllegalGenerationLeavesTheGroup(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative)
		v.fail(kmsg.Heartbeat, codeIllegalGeneration)
		v.idle(4 * time.Second)
		v.ok(v.Close(context.Background()))
		v.wantHistory("lost [t-0 t-1]; leave m1")
	})
}

func TestCloseBeforeTheJoinCompletesSendsNoLeave(t *testing.T) {
	for api, protocol := range map[kmsg.Key]func(*Options){
		kmsg.JoinGroup: eager, kmsg.ConsumerGroupHeartbeat: serverSide,
	} {
		virtually(t, api.Name(), func(t *testing.T, v *virtualCluster) {
			v.fail(api, codeTimedOut)
			v.subscribe(protocol)
			v.wantRecords(10*ms, 0)
			v.locked(func() { v.history = nil })
			v.ok(v.Close(context.Background()))
			v.wantHistory("")
			v.want("time", time.Since(v.began), "10ms")
		})
	}
}

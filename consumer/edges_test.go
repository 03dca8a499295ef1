package consumer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestBrokerZeroCanLeadAndCoordinate(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
			r.Brokers[0].NodeID, r.Topics[0].Partitions[0].Leader, r.Topics[0].Partitions[1].Leader = 0, 0, 0
		})
		edit(v, func(_ *kmsg.FindCoordinatorRequest, r *kmsg.FindCoordinatorResponse) { r.Coordinators[0].NodeID = 0 })
		v.joinAndRead(serverSide, ownMetadata)
		v.metadataRequests()
		sent[*kmsg.FindCoordinatorRequest](v)
		v.wantRecords(8*time.Second, 0)
		v.want("lookups", []int{len(v.metadataRequests()), len(timesOf[*kmsg.FindCoordinatorRequest](v))}, "[0 0]")
		ends, err := v.EndOffsets(v.within(time.Second), tp0)
		v.want("end offsets", []any{ends, err}, "[map[t-0:10@5] <nil>]")
	})
}

func TestDivergenceInEpochZero(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{0, 0}}
		v.assign(func(o *Options) { o.CheckOnFetch = true }, tp0)
		v.wantRecords(time.Second, 10)
		v.set(func() { v.logs[0].elect(1, 5, []epochEntry{{0, 0}, {5, 6}}, 8) })
		v.wantRecords(time.Second, 2)
	})
}

func TestReadReplicasStartAtFetchVersion11(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.max[kmsg.Fetch.Int16()], v.logs[0].replica = 11, 2
		edit(v, func(*kmsg.FetchRequest, *kmsg.FetchResponse) {
			if len(v.requests) > 100 {
				v.logs[0].replica, v.logs[0].hw = -1, 0 // ends the loop of a consumer that ignores the replica
			}
		})
		v.assign(nil, tp0)
		v.wantRecords(time.Second, 10)
	})
}

func TestTLSOptionStartsAHandshake(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		const handshakeRecord = 22
		var sawHandshake atomic.Bool
		v.assign(func(o *Options) {
			o.TLS = &tls.Config{}
			o.Dialer = func(context.Context, string, string) (net.Conn, error) {
				client, server := net.Pipe()
				go func() {
					defer server.Close()
					var first [1]byte
					if _, err := server.Read(first[:]); err == nil && first[0] == handshakeRecord {
						sawHandshake.Store(true)
					}
				}()
				return client, nil
			}
		}, tp0)
		v.idle(10 * ms)
		v.want("handshake", sawHandshake.Load(), "true")
	})
}

// An unreachable leader must not be mistaken for one that lacks OffsetForLeaderEpoch.
func TestValidationWaitsForAnUnreachableLeader(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		var reachable atomic.Bool
		v.assign(func(o *Options) {
			o.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
				if address == v.addrs[1] && !reachable.Load() {
					return nil, errors.New("connection refused")
				}
				return v.dial(ctx, network, address)
			}
		}, tp0)
		v.wantRecords(time.Second, 10)
		v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 6}}, 12) })
		v.idle(10 * time.Second)
		_, err := v.Position(v.within(time.Second), tp0)
		wantIs(t, err, context.DeadlineExceeded)
		reachable.Store(true)
		v.want("position", v.position(tp0), "6@5")

		v.setDown(true) // now with a cached version
		v.ok(v.Seek(tp0, Position{8, epoch(5)}))
		_, err = v.Position(v.within(time.Second), tp0)
		wantIs(t, err, context.DeadlineExceeded)
		v.setDown(false)
		v.want("position", v.position(tp0), "6@5")
	})
}

func TestSeekToANewerEpochRefreshesMetadata(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(alone, tp0)
		v.wantRecords(time.Second, 10)
		sent[*kmsg.MetadataRequest](v)
		v.ok(v.Seek(tp0, Position{3, epoch(6)}))
		v.idle(time.Second)
		// Both brokers repeat the third response, which has already scheduled one more refresh.
		v.want("confirmations", timesOf[*kmsg.MetadataRequest](v), "[1s 1.1s 1.2s 1.2s 1.2s 1.3s]")
	})
}

// A lagging leader does not know the position's epoch. If the consumer believed it, the reset policy would apply.
func TestPositionInANewerEpochWaitsForBrokersThatMayKnowIt(t *testing.T) {
	unreachable := kmsg.MetadataResponseBroker{NodeID: 3, Host: "127.0.0.1", Port: 3}
	for name, c := range map[string]struct {
		describeBroker3 func(*kmsg.MetadataResponse)
		validatedLater  bool
	}{
		"listed but unreachable": {func(r *kmsg.MetadataResponse) { r.Brokers = append(r.Brokers, unreachable) }, false},
		"fenced":                 {func(r *kmsg.MetadataResponse) { r.Topics[0].Partitions[0].OfflineReplicas = []int32{3} }, true},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			edit(v, func(_ *kmsg.MetadataRequest, r *kmsg.MetadataResponse) {
				if len(r.Topics) > 0 {
					c.describeBroker3(r)
				}
			})
			v.assign(func(o *Options) {
				alone(o)
				o.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
					if address == "127.0.0.1:3" {
						return nil, errors.New("connection refused")
					}
					return v.dial(ctx, network, address)
				}
			}, tp0)
			v.ok(v.Seek(tp0, Position{3, epoch(6)}))
			validated := func() bool { return len(timesOf[*kmsg.OffsetForLeaderEpochRequest](v)) > 0 }

			_, errs := v.consume(partialRollbackDelay - time.Second)
			v.want("validated against the older leader at once", validated(), "false")
			v.want("Poll reports the wait", len(errs) > 0, "true")
			v.consume(time.Minute)
			v.want("validated after the delay", validated(), fmt.Sprint(c.validatedLater))
		})
	}
}

func TestResponseForAnUnassignedPartitionIsIgnored(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.open(nil)
		edit(v, func(q *kmsg.ListOffsetsRequest, _ *kmsg.ListOffsetsResponse) {
			if q.Topics[0].Partitions[0].Timestamp == -1 {
				wantIs(t, v.Assign(), nil)
			}
		})
		v.ok(v.Assign(tp0))
		v.wantRecords(time.Second, 0)
		v.want("resets", v.Stats().Resets, "map[]")
	})
}

func TestSeekPastAnUndecodableRecordRaisesNoError(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		edit(v, func(_ *kmsg.FetchRequest, r *kmsg.FetchResponse) {
			if b := r.Topics[0].Partitions[0].RecordBatches; len(b) > 0 {
				b[len(b)-1] = 0x7e // the header count of offset 9
			}
		})
		v.assign(func(o *Options) { o.SkipCRCs = true }, tp0)
		for r, err := range v.Records(v.within(time.Second)) {
			if v.ok(err); r.Offset == 8 {
				v.ok(v.Seek(tp0, Position{Offset: 10}))
			}
		}
		v.want("position", v.position(tp0), "10@5")
	})
}

func TestGroupRequestsThatCannotBeSentAreReported(t *testing.T) {
	for _, api := range []kmsg.Key{kmsg.JoinGroup, kmsg.SyncGroup} {
		virtually(t, api.Name(), func(t *testing.T, v *virtualCluster) {
			edit(v, func(_ *kmsg.ApiVersionsRequest, r *kmsg.ApiVersionsResponse) {
				r.ApiKeys = slices.DeleteFunc(r.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
					return k.ApiKey == api.Int16()
				})
			})
			v.subscribe(func(o *Options) { o.RequestTimeout = time.Second })
			_, errs := v.consume(5 * time.Second)
			wantError[*GroupError](t, errors.Join(errs...), ErrUnavailable)
		})
	}
}

func TestMaxPollIntervalExpiresWhileAnAssignmentWaits(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative, func(o *Options) { o.MaxPollInterval = 8 * time.Second })
		v.reassign(0, 1)
		v.idle(8*time.Second - ms)
		v.wantHistory(`join "m1"; sync m1 2`)
		v.idle(2 * ms) // the interval ends exactly at a heartbeat
		v.wantHistory("leave m1")
		v.wantRecords(time.Second, 20)
		v.wantHistory(`lost [t-0 t-1]; join ""; join "m2"; sync m2 3; assigned [t-0 t-1]`)
	})
}

func TestMemberWithoutPartitionsLosesNone(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assigned = nil
		v.subscribe(eager, func(o *Options) { o.MaxPollInterval = 10 * time.Second })
		v.wantRecords(time.Second, 0)
		v.locked(func() { v.history = nil })
		v.fail(kmsg.Heartbeat, codeUnknownMemberID)
		v.idle(2 * time.Second)
		v.wantHistory(`join ""; join "m2"; sync m2 2`) // without waiting for Poll
		v.idle(12 * time.Second)
		v.wantRecords(time.Second, 0)
		v.wantHistory(`leave m2; join ""; join "m3"; sync m3 3; assigned []`)
	})
}

func TestCloseWaitsForARunningRevocation(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(serverSide, func(o *Options) {
			o.RequestTimeout = time.Second
			o.OnRevoked = func(_ context.Context, tps []TopicPartition) {
				if slices.Contains(tps, tp1) {
					<-time.After(5 * time.Second)
				}
				v.record("revoked %v", tps)
			}
			o.DisableAutoCommit = true
		})
		v.reassign(0)
		go v.consume(time.Minute)
		v.idle(2 * time.Second)
		v.ok(v.Close(context.Background()))
		var history []string
		v.locked(func() { history = v.history })
		v.want("callbacks", slices.DeleteFunc(history, func(line string) bool { return line[0] != 'r' }),
			"[revoked [t-1] revoked [t-0]]")
	})
}

package consumer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Error codes that the consumer has no constants for.
const (
	codeNotLeader   int16 = 6
	codeTimedOut    int16 = 7 // retriable, and the underlying client does not retry it itself
	codeTopicDenied int16 = 29
	codeGroupDenied int16 = 30
)

const ms = time.Millisecond

var tp1 = TopicPartition{"t", 1}

// virtualCluster is a scriptedCluster of two brokers in virtual time, with a scripted group coordinator and one
// consumer. Broker 1 leads both partitions of topic t in epoch 5, and each has ten records.
type virtualCluster struct {
	*scriptedCluster
	*reader
	t     *testing.T
	began time.Time

	// The fields below are guarded by scriptedCluster.mu.
	requests []timedRequest
	history  []string // group requests, commits and callbacks
	codes    map[kmsg.Key][]int16
	edits    map[kmsg.Key]func(kmsg.Request, kmsg.Response)
	conns    []net.Conn
	down     bool

	members, generation int32
	assigned            []int32
	reassigned          bool
}

type timedRequest struct {
	at   time.Duration
	node int32
	req  kmsg.Request
}

// virtually runs a subtest, or the test itself if name is empty, in virtual time.
func virtually(t *testing.T, name string, test func(t *testing.T, v *virtualCluster)) {
	if name != "" {
		t.Run(name, func(t *testing.T) { virtually(t, "", test) })
		return
	}
	synctest.Test(t, func(t *testing.T) {
		v := &virtualCluster{
			scriptedCluster: newScriptedCluster(t), t: t, began: time.Now(), assigned: []int32{0, 1},
			codes: map[kmsg.Key][]int16{}, edits: map[kmsg.Key]func(kmsg.Request, kmsg.Response){},
		}
		v.addrs, v.logs = []string{"127.0.0.1:1", "127.0.0.1:2"}, nil
		for range 2 {
			l := &scriptedLog{lso: -1, replica: -1, stamp: func(offset int64) int64 { return 1000 * offset }}
			l.elect(1, 5, []epochEntry{{5, 0}}, 10)
			v.logs = append(v.logs, l)
		}
		for key := range kmsg.MaxKey + 1 {
			v.override[int16(key)] = v.respond
		}
		defer v.scriptedCluster.wg.Wait()
		defer v.setDown(true)
		defer func() {
			if v.reader != nil {
				_ = v.Close(context.Background())
			}
		}()
		test(t, v)
	})
}

// open creates the consumer. It belongs to group g, starts at the earliest offset and does not commit on its own.
func (v *virtualCluster) open(change func(*Options)) {
	r := &reader{t: v.t}
	callback := func(name string) func(context.Context, []TopicPartition) {
		return func(_ context.Context, tps []TopicPartition) { v.record("%s %v", name, tps) }
	}
	o := Options{
		BootstrapServers: v.addrs, Dialer: v.dial, GroupID: "g", Reset: ResetEarliest, DisableAutoCommit: true,
		Logger:     slog.New(slog.NewTextHandler(lockedWriter{r}, nil)),
		OnReset:    func(ev ResetEvent) { r.events = append(r.events, ev) },
		OnAssigned: callback("assigned"), OnRevoked: callback("revoked"), OnLost: callback("lost"),
	}
	if change != nil {
		change(&o)
	}
	var err error
	r.Consumer, err = New(o)
	v.ok(err)
	v.reader = r
}

// assign opens the consumer with a manual assignment.
func (v *virtualCluster) assign(change func(*Options), partitions ...TopicPartition) {
	v.open(change)
	v.ok(v.Assign(partitions...))
}

func (v *virtualCluster) ok(err error) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
}

// want compares the default format of a value.
func (v *virtualCluster) want(what string, got any, want string) {
	v.t.Helper()
	if fmt.Sprint(got) != want {
		v.t.Errorf("%s: got %v, want %s", what, got, want)
	}
}

func (v *virtualCluster) locked(f func()) {
	v.scriptedCluster.mu.Lock()
	defer v.scriptedCluster.mu.Unlock()
	f()
}

func (v *virtualCluster) record(format string, args ...any) {
	v.locked(func() { v.history = append(v.history, fmt.Sprintf(format, args...)) })
}

// wantHistory checks the history since the last call.
func (v *virtualCluster) wantHistory(want string) {
	v.t.Helper()
	synctest.Wait()
	var got []string
	v.locked(func() { got, v.history = v.history, nil })
	v.want("history", strings.Join(got, "; "), want)
}

// fail sets the error codes of the next responses of an API, at the first level that has one.
func (v *virtualCluster) fail(key kmsg.Key, codes ...int16) {
	v.locked(func() { v.codes[key] = codes })
}

// edit changes all further responses of an API. change runs with the cluster locked.
func edit[Q kmsg.Request, R kmsg.Response](v *virtualCluster, change func(Q, R)) {
	var q Q
	v.locked(func() {
		v.edits[kmsg.Key(q.Key())] = func(q kmsg.Request, r kmsg.Response) { change(q.(Q), r.(R)) }
	})
}

// sent returns and forgets the requests of one API, and returns their times since the start of the test.
func sent[Q kmsg.Request](v *virtualCluster) (requests []Q, times []time.Duration) {
	synctest.Wait()
	v.locked(func() {
		v.requests = slices.DeleteFunc(v.requests, func(r timedRequest) bool {
			q, ok := r.req.(Q)
			if m, isMetadata := r.req.(*kmsg.MetadataRequest); isMetadata && m.Topics != nil && len(m.Topics) == 0 {
				return true // the underlying client looks for brokers
			}
			if ok {
				requests, times = append(requests, q), append(times, r.at)
			}
			return ok
		})
	})
	return requests, times
}

func timesOf[Q kmsg.Request](v *virtualCluster) []time.Duration {
	_, times := sent[Q](v)
	return times
}

// setDown closes all connections and refuses new ones, or accepts them again.
func (v *virtualCluster) setDown(down bool) {
	v.set(func() {
		for _, conn := range v.conns {
			conn.Close()
		}
		v.down, v.conns = down, nil
	})
}

func (v *virtualCluster) dial(_ context.Context, _, address string) (conn net.Conn, err error) {
	v.locked(func() {
		if v.down {
			err = errors.New("connection refused")
			return
		}
		client, server := net.Pipe()
		conn, v.conns = client, append(v.conns, server)
		v.scriptedCluster.wg.Go(func() { v.converse(int32(slices.Index(v.addrs, address)+1), server) })
	})
	return conn, err
}

func (v *virtualCluster) respond(node int32, req kmsg.Request) kmsg.Response {
	key, code := kmsg.Key(req.Key()), codeNone
	var resp kmsg.Response
	v.locked(func() {
		v.requests = append(v.requests, timedRequest{time.Since(v.began), node, req})
		if codes := v.codes[key]; len(codes) > 0 {
			code, v.codes[key] = codes[0], codes[1:]
		}
		resp = v.coordinate(req, code)
	})
	if fetch, ok := req.(*kmsg.FetchRequest); ok && code != codeNone {
		immediate := *fetch
		immediate.MaxWaitMillis = 0
		req = &immediate
	}
	if resp == nil {
		resp = v.standard(node, req)
	}
	if versions, ok := resp.(*kmsg.ApiVersionsResponse); ok {
		for key, most := range map[int16]int16{11: 9, 12: 4, 13: 5, 14: 5, 15: 5, 68: 1} {
			versions.ApiKeys = append(versions.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: most})
		}
	}
	if code != codeNone {
		setErrorCode(reflect.ValueOf(resp).Elem(), code)
	}
	v.locked(func() {
		if change := v.edits[key]; change != nil {
			change(req, resp)
		}
	})
	return resp
}

// setErrorCode sets the code of the first partition or coordinator in a response, or else the top-level one.
func setErrorCode(value reflect.Value, code int16) {
	for _, name := range []string{"Coordinators", "Groups", "Topics", "Partitions"} {
		if list := value.FieldByName(name); list.IsValid() && list.Len() > 0 {
			setErrorCode(list.Index(0), code)
			return
		}
	}
	value.FieldByName("ErrorCode").SetInt(int64(code))
}

// coordinate returns the response to a group request, or nil for other requests.
func (v *virtualCluster) coordinate(req kmsg.Request, code int16) kmsg.Response {
	note := func(format string, args ...any) { v.history = append(v.history, fmt.Sprintf(format, args...)) }
	switch req := req.(type) {
	case *kmsg.OffsetCommitRequest:
		var offsets []string
		for _, p := range req.Topics[0].Partitions {
			offsets = append(offsets, fmt.Sprintf("%d:%d@%d", p.Partition, p.Offset, p.LeaderEpoch))
		}
		note("commit %d %v", req.Generation, offsets)
	case *kmsg.JoinGroupRequest:
		note("join %q", req.MemberID)
		resp := &kmsg.JoinGroupResponse{MemberID: req.MemberID, LeaderID: "other", Protocol: &req.Protocols[0].Name}
		if code == codeNone && req.MemberID == "" {
			v.members++
			resp.MemberID = fmt.Sprint("m", v.members)
			if req.InstanceID == nil {
				resp.ErrorCode = codeMemberIDRequired
			}
		}
		if code == codeNone && resp.ErrorCode == codeNone {
			v.generation++
			resp.Generation, v.reassigned = v.generation, false
		}
		return resp
	case *kmsg.SyncGroupRequest:
		note("sync %s %d", req.MemberID, req.Generation)
		return &kmsg.SyncGroupResponse{MemberAssignment: encodeAssignment(v.assigned...)}
	case *kmsg.HeartbeatRequest:
		if v.reassigned {
			return &kmsg.HeartbeatResponse{ErrorCode: codeRebalanceInProgress}
		}
		return req.ResponseKind()
	case *kmsg.LeaveGroupRequest:
		note("leave %s", req.Members[0].MemberID)
		return req.ResponseKind()
	case *kmsg.DescribeGroupsRequest:
		return &kmsg.DescribeGroupsResponse{Groups: []kmsg.DescribeGroupsResponseGroup{{
			Group:   "g",
			Members: []kmsg.DescribeGroupsResponseGroupMember{{MemberAssignment: encodeAssignment(v.assigned...)}},
		}}}
	case *kmsg.ConsumerGroupHeartbeatRequest:
		line := fmt.Sprint("epoch ", req.MemberEpoch)
		if req.SubscribedTopicNames != nil {
			line += fmt.Sprint(" subscribes ", req.SubscribedTopicNames)
		}
		if req.Topics != nil {
			var owned []int32
			for _, t := range req.Topics {
				owned = append(owned, t.Partitions...)
			}
			line += fmt.Sprint(" owns ", owned)
		}
		if req.MemberEpoch <= 0 || req.SubscribedTopicNames != nil || req.Topics != nil {
			note("%s", line)
		}
		resp := &kmsg.ConsumerGroupHeartbeatResponse{HeartbeatIntervalMillis: 2900}
		if code == codeNone && (req.MemberEpoch == 0 || v.reassigned) {
			v.generation++
			v.reassigned, resp.Assignment = false, &kmsg.ConsumerGroupHeartbeatResponseAssignment{}
			if len(v.assigned) > 0 {
				resp.Assignment.Topics = []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{
					{TopicID: v.id, Partitions: v.assigned},
				}
			}
		}
		resp.MemberEpoch = v.generation
		return resp
	}
	return nil
}

func encodeAssignment(partitions ...int32) []byte {
	assignment := kmsg.ConsumerMemberAssignment{
		Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "t", Partitions: partitions}},
	}
	return assignment.AppendTo(nil)
}

// reassign starts a rebalance that gives the member these partitions.
func (v *virtualCluster) reassign(partitions ...int32) {
	v.locked(func() { v.assigned, v.reassigned = partitions, true })
}

// grow appends records to a partition.
func (v *virtualCluster) grow(partition int, end int64) {
	v.set(func() { v.logs[partition].end, v.logs[partition].hw = end, end })
}

// within returns a context that ends after d.
func (v *virtualCluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	v.t.Cleanup(cancel)
	return ctx
}

// idle lets time pass without a Poll.
func (v *virtualCluster) idle(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// consume polls for d, and returns the number of records and the errors.
func (v *virtualCluster) consume(d time.Duration) (records int, errs []error) {
	for _, err := range v.Records(v.within(d)) {
		if err != nil {
			errs = append(errs, err)
		} else {
			records++
		}
	}
	return records, errs
}

// wantRecords polls for d and expects n records and no error.
func (v *virtualCluster) wantRecords(d time.Duration, n int) {
	v.t.Helper()
	if records, errs := v.consume(d); records != n || errs != nil {
		v.t.Errorf("got %d records and errors %v, want %d records", records, errs, n)
	}
}

// wantError checks that err has the type E and wraps cause, if that is not nil.
func wantError[E error](t *testing.T, err, cause error) E {
	t.Helper()
	typed, ok := errors.AsType[E](err)
	if !ok || (cause != nil && !errors.Is(err, cause)) {
		t.Fatalf("got %v, want a %T caused by %v", err, typed, cause)
	}
	return typed
}

func wantIs(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

// take polls once and takes up to n records, which it returns as partition:offset.
func (v *virtualCluster) take(n int) (taken []string) {
	v.t.Helper()
	f, err := v.Poll(v.within(time.Minute))
	v.ok(err)
	for r := range f.Records() {
		if taken = append(taken, fmt.Sprintf("%d:%d", r.Partition, r.Offset)); len(taken) == n {
			break
		}
	}
	return taken
}

func (v *virtualCluster) position(tp TopicPartition) Position {
	v.t.Helper()
	pos, err := v.Position(v.within(time.Minute), tp)
	v.ok(err)
	return pos
}

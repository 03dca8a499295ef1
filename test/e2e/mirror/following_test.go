package mirror

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness"
)

func TestBatchesArriveByteForByte(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Brokers: 2, Topics: []embedded.Topic{{Name: orders}}})
	destination := start(t, embedded.Options{Brokers: 2})
	for _, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.ZstdCompression(), kgo.NoCompression()} {
		source.writeWith(source.newClient(kgo.ProducerBatchCompression(codec)), strings.Repeat("x", 200), 1)
		source.moveLeader()
	}
	destination.follow(source)
	producer := source.newClient(kgo.TransactionalID("billing"))
	for _, outcome := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		must(t, producer.BeginTransaction())
		source.writeWith(producer, fmt.Sprint("committed-", outcome), 2)
		must(t, producer.EndTransaction(source.context(), outcome))
	}
	destination.awaitEnd(9) // with two markers
	destination.awaitSameBytes(source, orders, 0)
	long := values(strings.Repeat("x", 200), 1)
	destination.expectLog(long, long, long, values("committed-true", 2))
	destination.awaitStatus("no lag", caughtUp)
}

func TestTopicsPartitionsAndSettingsFollow(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: "private"}}})
	destination := start(t, embedded.Options{})
	spec := specFor(source)
	spec.Topics = "ord.*"
	destination.createLink(spec)

	ctx := source.context()
	must(t, source.CreateTopic(ctx, embedded.Topic{Name: orders, Configs: map[string]string{"max.message.bytes": "5000"}}))
	destination.awaitEnd(0)
	_, err := source.admin.UpdatePartitions(ctx, 2, orders)
	must(t, err)
	_, err = source.admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{
		{Name: "retention.ms", Value: new("123456789")}, {Op: kadm.DeleteConfig, Name: "max.message.bytes"},
	}, orders)
	must(t, err)
	source.eventually(func() error {
		return source.Produce(ctx, orders, embedded.Record{Partition: 1, Value: []byte("added")})
	})

	destination.awaitSameBytes(source, orders, 1)
	destination.eventually(func() error {
		described, err := destination.admin.DescribeTopicConfigs(ctx, orders)
		must(t, err)
		settings := map[string]string{}
		for _, setting := range described[0].Configs {
			settings[setting.Key] = setting.MaybeValue()
		}
		followed := settings["retention.ms"] == "123456789" && settings["max.message.bytes"] != "5000"
		return harness.Expect(followed, "the settings are %v, want the source's changes", settings)
	})
	if topics := destination.status().Topics; len(topics) != 1 {
		t.Errorf("the mirrored topics are %+v, want only the one that matches the pattern", topics)
	}
}

func TestACLsFollowOnRequest(t *testing.T) {
	t.Parallel()
	secured := map[string]string{"authorizer.class.name": config.StandardAuthorizer, "super.users": "User:ANONYMOUS"}
	source := start(t, embedded.Options{Settings: secured, Topics: []embedded.Topic{{Name: orders}}})
	destination := start(t, embedded.Options{Settings: secured})
	reader := kadm.NewACLs().Allow("User:billing").AllowHosts("*").Topics(orders).
		ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpRead)
	awaitACLs := func(want int) {
		t.Helper()
		destination.eventually(func() error {
			found, err := destination.admin.DescribeACLs(destination.context(), reader)
			must(t, err)
			return harness.Expect(len(found[0].Described) == want, "the ACLs are %+v, want %d", found[0], want)
		})
	}
	_, err := source.admin.CreateACLs(source.context(), reader)
	must(t, err)
	spec := specFor(source)
	spec.ACLs = true
	destination.createLink(spec)
	awaitACLs(1)

	_, err = source.admin.DeleteACLs(source.context(), reader)
	must(t, err)
	awaitACLs(0)
}

func TestTheSourcesRemoteTierIsCopied(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{
		Settings: map[string]string{
			"remote.log.storage.system.enable": "true", "remote.log.storage.url": "file://" + t.TempDir(),
			"remote.log.manager.task.interval.ms": "50", "log.retention.check.interval.ms": "50",
			"log.initial.task.delay.ms": "0",
		},
		Topics: []embedded.Topic{{Name: orders, Configs: map[string]string{
			"remote.storage.enable": "true", "internal.segment.bytes": "500", "local.retention.bytes": "1",
		}}},
	})
	source.write("old", 30)
	source.eventually(func() error {
		local, err := source.offset(source.admin.ListLocalLogStartOffsets)
		return harness.Expect(local > 0, "the source's local log starts at %d (%v), want it to be shortened", local, err)
	})
	destination := start(t, embedded.Options{})
	destination.follow(source)
	destination.awaitSameBytes(source, orders, 0)
}

func TestAMirrorRejectsWrites(t *testing.T) {
	_, destination := mirrored(t, 3, 1)
	ctx := destination.context()
	transactional := destination.newClient(kgo.TransactionalID("billing"))
	must(t, transactional.BeginTransaction())
	added, err := destination.admin.UpdatePartitions(ctx, 2, orders)
	must(t, err)
	for request, err := range map[string]error{
		"Produce":                  destination.client.ProduceSync(ctx, kgo.StringRecord("new")).FirstErr(),
		"Produce in a transaction": transactional.ProduceSync(ctx, kgo.StringRecord("new")).FirstErr(),
		"DeleteRecords":            destination.deleteRecords(1),
		"CreatePartitions":         added.Error(),
	} {
		if rejected, ok := errors.AsType[*kerr.Error](err); !ok || rejected.Retriable {
			t.Errorf("%s: got %v, want an error that clients do not retry", request, err)
		}
	}
	destination.awaitStart(0)
	destination.awaitEnd(3)
}

// Redpanda 30785: a new leader of the mirror no longer followed the log start offset.
func TestTheLogStartFollowsAfterALeaderChange(t *testing.T) {
	source, destination := mirrored(t, 34, 2)
	destination.moveLeader()
	must(t, source.deleteRecords(10))
	destination.awaitStart(10)
	destination.moveLeader()
	destination.awaitStart(10)
	destination.expectLog(values("old", 34)[10:])
}

// Redpanda 14402: consumers of a mirror were reset when its leader changed.
func TestAConsumerOfTheMirrorIsNotResetByALeaderChange(t *testing.T) {
	source, destination := mirrored(t, 5, 2)
	consumer := destination.newClient(kgo.ConsumeTopics(orders))
	destination.expectNext(consumer, values("old", 5))
	for _, prefix := range []string{"after the first change", "after the second change"} {
		destination.moveLeader()
		source.write(prefix, 2)
		destination.expectNext(consumer, values(prefix, 2))
	}
}

// switchboard is a client's network, in which the addresses of one cluster can be given to another, as by a DNS change.
type switchboard struct {
	mu       sync.Mutex
	replaced map[string]string
	conns    []net.Conn
}

func (s *switchboard) dial(ctx context.Context, network, address string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if other, found := s.replaced[address]; found {
		address = other
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		s.conns = append(s.conns, conn)
	}
	return conn, err
}

func (s *switchboard) redirect(from, to *cluster) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replaced = map[string]string{}
	for i, address := range from.addrs {
		s.replaced[address] = to.addrs[i]
	}
	for _, conn := range s.conns {
		conn.Close()
	}
}

// franz-go 119: a client ignores metadata with a lower leader epoch than it has seen, and then never finds a leader.
func TestARunningClientThatIsPointedAtTheMirrorContinues(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Brokers: 2, Topics: []embedded.Topic{{Name: orders}}})
	for range 4 {
		source.moveLeader()
	}
	var network switchboard
	client := source.newClient(kgo.ConsumeTopics(orders), kgo.Dialer(network.dial), kgo.AlwaysRetryEOF())
	source.writeWith(client, "old", 3)
	source.expectNext(client, values("old", 3))
	destination := start(t, embedded.Options{Brokers: 2})
	destination.follow(source)
	destination.awaitEnd(3)
	destination.promote(mirror.PromoteOptions{})

	network.redirect(source, destination)
	destination.writeWith(client, "new", 3) // with the producer ID and the sequence numbers from the source
	destination.expectNext(client, values("new", 3))
	destination.awaitEnd(6)
	source.awaitEnd(3)
}

func TestAConsumerAheadOfTheMirrorWaitsForIt(t *testing.T) {
	source, destination := mirrored(t, 3, 1)
	destination.pause()
	source.write("new", 4)
	position := map[string]map[int32]kgo.Offset{orders: {0: kgo.NewOffset().At(5).WithEpoch(0)}}
	consumer := destination.newClient(kgo.ConsumePartitions(position))
	// No event says that a client has not been reset, so it gets some time in which it would be.
	brief, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	if fetches := consumer.PollFetches(brief); !errors.Is(fetches.Err(), context.DeadlineExceeded) {
		t.Fatalf("the consumer got %d records and the error %v, want it to wait", fetches.NumRecords(), fetches.Err())
	}
	destination.resume(false)
	destination.expectNext(consumer, values("new", 4)[2:])
}

// redpanda-data/connect 3503: a restarted link replaced the offsets of a group that had moved by its old ones.
func TestTheOffsetsOfAGroupThatHasMovedDoNotGoBack(t *testing.T) {
	source, destination := mirrored(t, 10, 1)
	source.commit("billing", 4, 0)
	destination.awaitCommitted("billing", 4)
	if got, _ := destination.committed("billing"); got.LeaderEpoch != 0 {
		t.Errorf("the copied offset has the leader epoch %d, want the source's 0", got.LeaderEpoch)
	}
	destination.commit("billing", 8, 0)

	destination.pause()
	must(t, destination.Restart(destination.context(), 1))
	source.commit("billing", 5, 0)
	destination.resume(false)
	// Two more copies show that the link has finished one after the last commit.
	for offset := int64(1); offset <= 2; offset++ {
		source.commit("witness", offset, 0)
		destination.awaitCommitted("witness", offset)
	}
	if got, err := destination.committed("billing"); got.At != 8 {
		t.Errorf("the group's offset is %d (%v), want its own commit of 8", got.At, err)
	}
}

//go:build chaos

package chaos

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// TestClientIsolation sends the most amplifying, the slowest and the longest-waiting requests of every advertised API
// to nodes with 512 MB and default settings. A well-behaved client must see no error, and the controller must not
// change. ISOLATION_SCALE=n multiplies the number of hostile connections and the length of arrays.
func TestClientIsolation(t *testing.T) {
	scale, _ := strconv.Atoi(os.Getenv("ISOLATION_SCALE")) // unset: 0
	scale = max(scale, 1)
	c := newLimitedCluster(t, nil, nil)
	c.createLargeObjects(t)
	produce := func(acks int) kmsg.Request {
		return c.request(kmsg.Produce,
			fields{"Version": 9, "Topic": "victim", "Acks": acks, "Records": batchOf(1, 100_000, 0)})
	}
	reads := []kmsg.Request{
		c.request(kmsg.Metadata, fields{"Topics": nil}),
		c.wideRequest(kmsg.Fetch, fields{"Version": 12, "PartitionMaxBytes": 20_000, "ForgottenTopics": nil}),
		c.wideRequest(kmsg.OffsetFetch, fields{"Version": 7, "Group": "victim"}),
	}
	victim := append([]kmsg.Request{
		produce(-1),
		c.wideRequest(kmsg.OffsetCommit, fields{"Version": 8, "Group": "victim"}),
		c.request(kmsg.InitProducerID, fields{"TransactionalID": "victim"}),
	}, reads...)
	for _, req := range victim {
		c.setUp(t, req)
	}
	epoch := c.quorum(t).LeaderEpoch

	c.beside(t, "300 groups commit", c.commitTogether, repeating(victim...))
	for _, key := range slices.Sorted(maps.Keys(c.served)) {
		c.beside(t, "amplify "+key.Name(), func(t *testing.T) { c.amplify(t, key, scale) }, repeating(victim...))
	}
	largest := c.request(kmsg.Produce,
		fields{"Version": 9, "Topic": "victim", "Acks": -1, "Records": batchOf(1, 1_000_000, 0)})
	c.beside(t, "slow senders", func(t *testing.T) { c.sendSlowly(t, scale) }, repeating(append(victim, largest)...))
	c.beside(t, "slow readers", func(t *testing.T) { c.readSlowly(t, scale) }, repeating(victim...))
	c.beside(t, "long polls", func(t *testing.T) { c.pollForever(t, scale) }, repeating(victim...))
	c.beside(t, "growing state", c.growState, repeating(victim...))
	c.beside(t, "all together", func(t *testing.T) {
		attacks := []func(*testing.T, int){c.sendSlowly, c.readSlowly, c.pollForever}
		inParallel(len(attacks), func(i int) { attacks[i](t, scale) })
	}, repeating(victim...))
	if now := c.quorum(t).LeaderEpoch; now != epoch {
		t.Errorf("the controller's epoch went from %d to %d", epoch, now)
	}

	// Without the other nodes, all that depends on replication or on the controller waits as long as it can.
	for _, n := range c.nodes[1:] {
		n.Pause()
		n.mustRun()
	}
	// A sole survivor sends its clients away, unless an operator says that the other nodes are down.
	harness.Eventually(t, time.Minute, 200*time.Millisecond, func() error {
		out, err := exec.Command(stele, "cluster", "serve-alone", "--yes", "--bootstrap-server", c.broker).CombinedOutput()
		return harness.Expect(err == nil, "want the survivor to serve alone, got %v: %s", err, out)
	})
	c.beside(t, "longest waits", func(t *testing.T) {
		c.holdOpen(t, c.broker, slices.Repeat(c.framesOfEveryAPI(4000, 200), 2*scale), 0)
	}, repeating(append(reads, produce(1))...))
}

// createLargeObjects creates the groups, transactions and records that hostile requests name.
func (c *limitedCluster) createLargeObjects(t *testing.T) {
	c.setUp(t, c.wideRequest(kmsg.Produce, fields{"Version": 9, "Acks": -1, "Records": batchOf(1, 10_000, 0)}))
	c.setUp(t, c.wideRequest(kmsg.OffsetCommit, fields{"Version": 8, "Metadata": strings.Repeat("m", 4096)}))
	c.setUp(t, c.request(kmsg.InitProducerID, fields{"TransactionalID": longName}))
	producer := c.setUp(t, c.request(kmsg.InitProducerID, nil)).(*kmsg.InitProducerIDResponse)
	c.setUp(t, c.wideRequest(kmsg.AddPartitionsToTxn,
		fields{"Version": 3, "ProducerID": producer.ProducerID, "ProducerEpoch": producer.ProducerEpoch}))
	member := c.setUp(t, c.request(kmsg.JoinGroup, fields{
		"Version": 3, "Group": "classic", "Name": "range", "Metadata": make([]byte, 500_000),
	})).(*kmsg.JoinGroupResponse)
	c.setUp(t, c.request(kmsg.SyncGroup,
		fields{"Version": 3, "Group": "classic", "MemberID": member.MemberID, "Generation": member.Generation}))
	c.setUp(t, c.request(kmsg.ConsumerGroupHeartbeat, joinConsumer("consumer", fields{"RackID": longName})))
}

func inParallel(n int, run func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { run(i) })
	}
	all.Wait()
}

// commitTogether is ordinary load: every commit must succeed.
func (c *limitedCluster) commitTogether(t *testing.T) {
	var report sync.Once
	inParallel(300, func(int) {
		req := c.wideRequest(kmsg.OffsetCommit, fields{"Version": 8, "Group": "ordinary-#"})
		for range 5 {
			if _, err := c.requestOnce(tenant, c.broker, req, victimTimeout); err != nil {
				report.Do(func() { t.Error(err) })
				return
			}
		}
	})
}

// amplify sends each inflated request of an API. It must get a response or a closed connection.
func (c *limitedCluster) amplify(t *testing.T, key kmsg.Key, scale int) {
	count := 10_000 * scale
	if key == kmsg.WriteTxnMarkers {
		count /= 10 // markers of one producer are replicated one after another
	}
	var frames [][]byte
	for _, f := range hostileRequests[key] {
		frames = append(frames, inflations(c.request(key, f), 800_000, count)...)
	}
	if key == kmsg.Produce { // the only API whose requests may be much larger
		req := c.request(key, hostileRequests[key][1]).(*kmsg.ProduceRequest)
		repeat(reflect.ValueOf(&req.Topics[0].Partitions).Elem(), 5000, false)
		frames = append(frames, frameOf(req))
	}
	if key == kmsg.DescribeCluster {
		frames = append(frames, hostileCalls(800_000)...)
	}
	addrs := c.served[key]
	inParallel(len(frames)*len(addrs)*scale, func(i int) {
		conn, err := c.dial(hostile, addrs[i/len(frames)%len(addrs)])
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Duration(scale) * time.Minute))
		var size int32
		if _, err = conn.Write(frames[i%len(frames)]); err == nil {
			err = binary.Read(conn, binary.BigEndian, &size)
		}
		if err == nil {
			_, err = io.CopyN(io.Discard, conn, int64(size))
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("request %d hangs", i%len(frames))
		}
	})
}

// framesOfEveryAPI returns the inflations of the first request of each API of the client listener.
func (c *limitedCluster) framesOfEveryAPI(size, count int) (frames [][]byte) {
	for key, addrs := range c.served {
		if addrs[0] == c.broker {
			frames = append(frames, inflations(c.request(key, hostileRequests[key][0]), size, count)...)
		}
	}
	return frames
}

// holdOpen sends each stream on a connection of its own, then trickle bytes twice a second, and reads nothing. It lasts
// longer than victimTimeout, so that a blocked well-behaved request fails.
func (c *limitedCluster) holdOpen(t *testing.T, addr string, streams [][]byte, trickle int) {
	holdOpenAfter(t, addr, func(conn net.Conn) (net.Conn, error) { return c.logIn(conn, hostile) }, streams, trickle)
}

// holdOpenAfter is holdOpen on connections that login has secured.
func holdOpenAfter(t *testing.T, addr string, login func(net.Conn) (net.Conn, error), streams [][]byte, trickle int) {
	ctx, cancel := context.WithTimeout(t.Context(), victimTimeout+time.Second)
	defer cancel()
	// The client's side of a thousand TLS handshakes would stall the well-behaved clients, which run in this process.
	// floodHandshakes causes such a burst on the node only.
	logins := make(chan struct{}, 32)
	inParallel(len(streams), func(i int) {
		logins <- struct{}{}
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			<-logins
			t.Error(err)
			return
		}
		_ = conn.(*net.TCPConn).SetLinger(0)
		_ = conn.(*net.TCPConn).SetReadBuffer(4096)
		_ = conn.(*net.TCPConn).SetWriteBuffer(64 << 10)
		context.AfterFunc(ctx, func() { conn.Close() })
		secured, err := login(conn)
		<-logins
		if err != nil {
			return // the node may shed hostile connections
		}
		for _, err = secured.Write(streams[i]); err == nil; _, err = secured.Write(make([]byte, trickle)) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(500 * time.Millisecond):
			}
		}
	})
}

// sendSlowly announces requests of every API and size class on both listeners, and sends a little or nearly all of
// each.
func (c *limitedCluster) sendSlowly(t *testing.T, scale int) {
	streams := map[string][][]byte{}
	for key, addrs := range c.served {
		sizes := map[int]int{2000: 1, 100_000: 1, 800_000: 1} // connections by request size
		if key == kmsg.Produce {
			sizes = map[int]int{100_000: 100, 1 << 20: 50, 30 << 20: 5}
		}
		for size, conns := range sizes {
			frame := framed(append(header(key.Int16(), c.versions[key], false), make([]byte, size)...))
			starts := [][]byte{frame[:min(size/2, 5000)], frame[:size-100]}
			if key == kmsg.Produce {
				starts = append(starts, frame[:size/3])
			}
			for _, addr := range addrs {
				streams[addr] = append(streams[addr], slices.Repeat(starts, conns*scale)...)
			}
		}
	}
	addrs := slices.Collect(maps.Keys(streams))
	inParallel(len(addrs), func(i int) { c.holdOpen(t, addrs[i], streams[addrs[i]], 1) })
}

// readSlowly requests more than the sockets can buffer.
func (c *limitedCluster) readSlowly(t *testing.T, scale int) {
	streams := c.framesOfEveryAPI(10_000, 50)
	describe := inflations(c.request(kmsg.DescribeGroups, hostileRequests[kmsg.DescribeGroups][0]), 10_000, 100)
	fetch := frameOf(c.wideRequest(kmsg.Fetch, hostileRequests[kmsg.Fetch][0]))
	for _, frame := range append(describe[:2], fetch) {
		streams = append(streams, slices.Repeat([][]byte{bytes.Repeat(frame, 20)}, 30*scale)...)
	}
	c.holdOpen(t, c.broker, streams, 0)
}

// pollForever sends more fetches that never complete than there is memory for.
func (c *limitedCluster) pollForever(t *testing.T, scale int) {
	var streams [][]byte
	for partitions, conns := range map[int]int{400: 200, 4000: 20, 20_000: 5} {
		frame := inflations(c.request(kmsg.Fetch, longPoll), 2<<20, partitions)[1]
		streams = append(streams, slices.Repeat([][]byte{frame}, conns*scale)...)
	}
	c.holdOpen(t, c.broker, streams, 0)
}

// growState creates each kind of state until the node rejects it. Other hosts must still be able to create their own.
func (c *limitedCluster) growState(t *testing.T) {
	for _, flood := range []struct {
		key    kmsg.Key
		fields fields
		want   error
	}{
		{kmsg.InitProducerID, fields{"TransactionalID": longName}, kerr.PolicyViolation},
		{kmsg.JoinGroup, fields{"Group": longName}, kerr.GroupMaxSizeReached},
		{kmsg.OffsetCommit, fields{"Version": 8, "Group": longName}, kerr.InvalidCommitOffsetSize},
		{kmsg.ConsumerGroupHeartbeat, joinConsumer(longName, fields{}), kerr.GroupMaxSizeReached},
		{kmsg.CreateTopics, newTopic(9_000), kerr.PolicyViolation},
		{kmsg.AlterClientQuotas, fields{
			"Type": "user", "Name": longName, "Key": "producer_byte_rate", "Value": 1, "ValidateOnly": false,
		}, kerr.PolicyViolation},
		{kmsg.IncrementalAlterConfigs, fields{
			"ResourceType": 32, "ResourceName": longName, "Name": "consumer.session.timeout.ms", "Value": "50000",
			"ValidateOnly": false,
		}, kerr.PolicyViolation},
		{kmsg.AlterUserSCRAMCredentials, fields{
			"Name": longName, "Mechanism": 1, "Iterations": 4096, "Deletions": nil,
		}, kerr.PolicyViolation},
	} {
		var err error
		for i := 0; i < nodeMemory/4/len(longName) && (err == nil || errors.Is(err, kerr.MemberIDRequired)); i++ {
			_, err = c.requestOnce(hostile, c.broker, c.request(flood.key, flood.fields), time.Minute)
		}
		if !errors.Is(err, flood.want) {
			t.Errorf("a flood of %s ended with %v, want %v", flood.key.Name(), err, flood.want)
		}
	}
	// Without authentication, state is charged to the client's address.
	otherHost := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	other := c.nodes[0].client(kgo.Dialer(otherHost.DialContext)).SeedBrokers()[0]
	for _, req := range []kmsg.Request{
		c.request(kmsg.InitProducerID, fields{"TransactionalID": longName}),
		c.request(kmsg.ConsumerGroupHeartbeat, joinConsumer(longName, fields{})),
	} {
		if resp, err := other.Request(t.Context(), req); err != nil || firstErrorCode(reflect.ValueOf(resp)) != 0 {
			t.Errorf("another client after the floods: %+v, %v", resp, err)
		}
	}
}

package virtual

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/schemaregistry"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/sim/simnet"
)

// Trio is three nodes that are brokers and voters, with the replication and the timeouts of a cluster from `stele init`.
// ACLs are enforced, but nobody logs in: every client is a super user.
type Trio struct {
	*Cluster
	// IDs has the nodes: 1, 2 and 3, or 11, 12 and 13 in a second cluster.
	IDs []int
	// Client has a connection to every node, and meets no faults of its own. Admin uses Client.
	Client *kgo.Client
	Admin  *kadm.Client
	// Bucket is the object store, for a cluster whose settings turn on tiered storage or the backup.
	Bucket *vfs.Mem

	metadataLag map[int]*atomic.Int64 // in nanoseconds, by node
}

var trioSettings = []string{
	"process.roles=broker,controller", "http.listen=", "log.dir.reserve.bytes=0",
	"default.replication.factor=3", "min.insync.replicas=2", "log.flush.interval.messages=1",
	"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:ANONYMOUS",
	// These settings only save CPU time. With three partitions, each node still coordinates some groups.
	"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3",
	"share.coordinator.state.topic.num.partitions=3", "doctor.interval.ms=0", "group.initial.rebalance.delay.ms=0",
}

// NewTrio starts a cluster. Each setting has the form name=value, in which {id} stands for the ID of the node.
func NewTrio(t *testing.T, settings ...string) *Trio {
	return startTrio(t, simnet.New(1), vfs.NewMem(), 1, settings)
}

// SecondCluster starts another cluster in the same network, such as a standby.
func (c *Trio) SecondCluster(settings ...string) *Trio {
	return startTrio(c.T, c.Network, vfs.NewMem(), 11, settings)
}

// TestCluster starts an empty cluster with this cluster's ID and bucket, in another network. Its nodes begin with firstID.
func (c *Trio) TestCluster(firstID int, settings ...string) *Trio {
	sameID := "cluster.id=" + c.Node(c.IDs[0]).ClusterID()
	return startTrio(c.T, simnet.New(2), c.Bucket, firstID, append(slices.Clone(settings), sameID))
}

func startTrio(t *testing.T, network *simnet.Network, bucket *vfs.Mem, firstID int, settings []string) *Trio {
	c := &Trio{
		Cluster: NewCluster(t, network), IDs: []int{firstID, firstID + 1, firstID + 2}, Bucket: bucket,
		metadataLag: map[int]*atomic.Int64{},
	}
	if os.Getenv("STELE_LOGS") != "" {
		c.Log = t.Output()
	}
	var voters []string
	for _, id := range c.IDs {
		voters = append(voters, fmt.Sprintf("%d@n%[1]d:9093", id))
		c.metadataLag[id] = &atomic.Int64{}
	}
	c.Config = func(id int) (*config.Broker, error) {
		own := []string{
			fmt.Sprint("node.id=", id), fmt.Sprintf("cluster.id=virtualvirtualvirt%03dw", firstID),
			"controller.quorum.voters=" + strings.Join(voters, ","),
			fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://n%d:9093", Address(id), id),
		}
		for _, setting := range settings {
			own = append(own, strings.ReplaceAll(setting, "{id}", fmt.Sprint(id)))
		}
		conf, _, err := config.Parse(config.Sources{Set: slices.Concat(trioSettings, own), DataDir: "/data"})
		return conf, err
	}
	c.Customize = func(id int, n *Node, options *node.Options) error {
		options.Store = tier.NewDirectory(c.Bucket, "/")
		options.Registry = schemaregistry.New
		options.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := n.Host.Dial(ctx, network, address)
			if err != nil || !strings.HasSuffix(address, ":9093") {
				return conn, err
			}
			return &controllerConn{Conn: conn, lag: c.metadataLag[id]}, nil
		}
		return nil
	}
	c.startStoppedNodes()
	c.openClient()
	return c
}

func (c *Trio) openClient() {
	// The senders of an idempotent producer wait for its ID behind a lock, which would stop virtual time.
	c.Client = c.NewClient(kgo.DisableIdempotentWrite())
	c.Admin = kadm.NewClient(c.Client)
}

// startStoppedNodes starts the nodes together, because none is ready without a majority.
func (c *Trio) startStoppedNodes() {
	c.closing.Wait()
	errs := make([]error, len(c.IDs))
	var all sync.WaitGroup
	for i, id := range c.IDs {
		if !c.IsRunning(id) {
			all.Go(func() { errs[i] = c.Start(id) })
		}
	}
	all.Wait()
	c.Must(errors.Join(errs...))
}

// Bootstrap returns the client listeners of the nodes.
func (c *Trio) Bootstrap() (addresses []string) {
	for _, id := range c.IDs {
		addresses = append(addresses, Address(id))
	}
	return addresses
}

// NewClient returns a client like that of a command, which is closed when the test ends. options override its own.
func (c *Trio) NewClient(options ...kgo.Opt) *kgo.Client {
	own := []kgo.Opt{
		kgo.SeedBrokers(c.Bootstrap()...), kgo.Dialer(c.Network.Attach(0).Dial), kgo.AlwaysRetryEOF(),
		kgo.DisableClientMetrics(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	client, err := kgo.NewClient(slices.Concat(admin.Options(), own, options)...)
	c.Must(err)
	c.T.Cleanup(client.Close)
	return client
}

// LagMetadata makes a broker learn of each change of the metadata that much later. The node's vote is not delayed. From two
// seconds on, the broker's fetches time out, and it loses the controller altogether.
func (c *Trio) LagMetadata(id int, by time.Duration) { c.metadataLag[id].Store(int64(by)) }

// MoveToLaggingBroker makes the first node the leader of all partitions of a topic. It returns when the other nodes have
// resigned, about a second before the first node learns of its leadership.
func (c *Trio) MoveToLaggingBroker(topic string) {
	c.T.Helper()
	ctx, lagging := c.T.Context(), c.IDs[0]
	replicas := []int32{int32(lagging), int32(c.IDs[1]), int32(c.IDs[2])}
	var assignments kadm.AlterPartitionAssignmentsReq
	for partition := range int32(3) {
		assignments.Assign(topic, partition, replicas)
	}
	assigned, err := c.Admin.AlterPartitionAssignments(ctx, assignments)
	c.Must(errors.Join(err, assigned.Error()))
	c.LagMetadata(lagging, sweepLag)
	<-time.After(sweepLag) // the fetch that is in flight has no lag yet
	elect := kmsg.NewPtrElectLeadersRequest()
	elect.Topics = []kmsg.ElectLeadersRequestTopic{{Topic: topic, Partitions: []int32{0, 1, 2}}}
	_, err = elect.RequestWith(ctx, c.Client.Broker(c.IDs[1]))
	c.Must(err)
	<-time.After(sweepLag / 10)
}

// controllerConn is a node's connection to a controller. It delays the responses that carry the metadata log.
type controllerConn struct {
	net.Conn
	lag          *atomic.Int64
	awaitsRecord atomic.Bool // a Fetch was sent, and none of its response has been read
}

// Write relies on nodes to send each request in a single write.
func (c *controllerConn) Write(frame []byte) (int, error) {
	c.awaitsRecord.Store(keyOf(frame) == kmsg.Fetch)
	return c.Conn.Write(frame)
}

func (c *controllerConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.awaitsRecord.Swap(false) {
		time.Sleep(time.Duration(c.lag.Load()))
	}
	return n, err
}

// keyOf returns the API of a request with its length prefix.
func keyOf(frame []byte) kmsg.Key { return kmsg.Key(binary.BigEndian.Uint16(frame[4:])) }

// ActiveController returns the running node that leads the quorum, or 0.
func (c *Trio) ActiveController() int {
	for _, id := range c.IDs {
		if !c.IsRunning(id) {
			continue
		}
		if leader, _ := c.Node(id).Quorum().LeaderAndEpoch(); int(leader) == id {
			return id
		}
	}
	return 0
}

// Eventually ends the test unless check returns nil within two minutes.
func (c *Trio) Eventually(check func() error) {
	c.T.Helper()
	harness.Eventually(c.T, 2*time.Minute, 100*time.Millisecond, check)
}

// OnEveryBroker calls check with a connection to each running broker, and joins the errors.
func (c *Trio) OnEveryBroker(check func(broker kmsg.Requestor) error) error {
	var errs []error
	for i, seed := range c.Client.SeedBrokers() {
		if !c.IsRunning(c.IDs[i]) {
			continue
		}
		if err := check(admin.Reconnecting(seed)); err != nil {
			errs = append(errs, fmt.Errorf("on broker %d: %w", c.IDs[i], err))
		}
	}
	return errors.Join(errs...)
}

// Heal starts the killed nodes and ends all lags. It returns once every broker shows all replicas in sync.
func (c *Trio) Heal() {
	c.T.Helper()
	for _, lag := range c.metadataLag {
		lag.Store(0)
	}
	c.startStoppedNodes()
	c.Eventually(func() error { return c.OnEveryBroker(c.checkInSync) })
}

// LoseAllDisks starts the nodes again with empty disks. The bucket stays.
func (c *Trio) LoseAllDisks() {
	for _, id := range c.IDs {
		c.crash(id)
		c.Node(id).Disk = vfs.NewMem()
	}
	c.Heal()
	c.openClient() // the old client has cached the lost metadata
}

func (c *Trio) checkInSync(broker kmsg.Requestor) error {
	metadata, err := admin.RequestMetadata(c.T.Context(), broker)
	if err != nil {
		return err
	}
	if len(metadata.Brokers) < len(c.IDs) {
		return fmt.Errorf("%d brokers are unfenced, want %d", len(metadata.Brokers), len(c.IDs))
	}
	for _, topic := range metadata.Topics {
		for _, p := range topic.Partitions {
			if p.Leader < 0 || len(p.ISR) < len(p.Replicas) {
				return fmt.Errorf("%s-%d has the leader %d and the ISR %v, want all of %v in sync", *topic.Topic,
					p.Partition, p.Leader, p.ISR, p.Replicas)
			}
		}
	}
	return nil
}

// CreateTopic creates a topic of which each node leads one partition, with so many records in each. A record's value is
// its partition and offset, such as 2@7. Each setting has the form name=value.
func (c *Trio) CreateTopic(name string, records int, settings ...string) {
	c.T.Helper()
	configs := map[string]*string{}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		configs[key] = &value
	}
	_, err := c.Admin.CreateTopic(c.T.Context(), 3, 3, configs, name)
	c.Must(err)
	c.Eventually(func() error {
		return c.OnEveryBroker(func(broker kmsg.Requestor) error {
			metadata, err := admin.RequestMetadata(c.T.Context(), broker, name)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(metadata.Topics[0].ErrorCode)
		})
	})
	var batch []*kgo.Record
	for partition := range int32(3) {
		for offset := range records {
			batch = append(batch, &kgo.Record{Topic: name, Partition: partition, Value: fmt.Appendf(nil, "%d@%d", partition, offset)})
		}
	}
	c.Must(c.Client.ProduceSync(c.T.Context(), batch...).FirstErr())
	c.Client.PurgeTopicsFromClient(name) // the test may delete the topic
}

// Commit commits an offset for a group without members, in the three partitions of a topic.
func (c *Trio) Commit(group, topic string, offset int64) {
	c.T.Helper()
	offsets := kadm.Offsets{}
	for partition := range int32(3) {
		offsets.AddOffset(topic, partition, offset, -1)
	}
	c.Eventually(func() error { return c.Admin.CommitAllOffsets(c.T.Context(), group, offsets) })
}

// Committed returns a group's offsets in the three partitions of a topic, or -1 for each that it lacks. It waits for a
// failover of the coordinator.
func (c *Trio) Committed(group, topic string) (offsets [3]int64) {
	c.T.Helper()
	committed, err := admin.RetryQuery(c.T.Context(), c.Client, func() (kadm.OffsetResponses, error) {
		return c.Admin.FetchOffsets(c.T.Context(), group)
	})
	if !errors.Is(err, kerr.GroupIDNotFound) {
		c.Must(err)
	}
	for partition := range offsets {
		offsets[partition] = -1
		if commit, found := committed.Lookup(topic, int32(partition)); found {
			offsets[partition] = commit.At
		}
	}
	return offsets
}

// ExpectValues returns an error unless a consumer with read_committed gets exactly these values from a topic. want has them
// sorted and separated by spaces. It waits for a failover of the leaders.
func (c *Trio) ExpectValues(topic, want string) error {
	values, err := c.Values(topic)
	if err != nil {
		return err
	}
	got := strings.Join(values, " ")
	return harness.Expect(got == want, "want the values %q in %s, got %q", want, topic, got)
}

// Values returns the committed values of a topic, sorted. It fails if a transaction stays open.
func (c *Trio) Values(topic string) ([]string, error) {
	ctx := c.T.Context()
	state, err := admin.DescribeTopicState(ctx, c.Client, topic)
	if err != nil {
		return nil, err
	}
	retrier := admin.NewRetrier(c.Client)
	var values []string
	for _, p := range state.Partitions {
		start, startErr := retrier.OffsetAt(ctx, &p, admin.AtLogStart)
		end, endErr := retrier.OffsetAt(ctx, &p, admin.AtHighWatermark)
		if err := errors.Join(startErr, endErr); err != nil {
			return nil, err
		}
		for position := start; position < end; {
			var fetched *kmsg.FetchResponseTopicPartition
			err := retrier.AtLeader(ctx, &p, func() (err error) {
				const maxBytes, readCommitted = 1 << 20, 1
				fetched, err = p.AtLeader().FetchIsolated(ctx, c.Client, position, maxBytes, readCommitted)
				// A new leader may not know the high watermark yet, and the markers of a transaction follow its commit.
				if err == nil && fetched.LastStableOffset < end {
					return kerr.OffsetNotAvailable
				}
				return err
			})
			if err != nil {
				return nil, err
			}
			options := kgo.ProcessFetchPartitionOpts{
				Offset: position, IsolationLevel: kgo.ReadCommitted(), Topic: topic, Partition: p.Partition,
			}
			decoded, next := kgo.ProcessFetchPartition(options, fetched, kgo.DefaultDecompressor(), nil)
			for _, record := range decoded.Records {
				values = append(values, string(record.Value))
			}
			if next <= position {
				return nil, fmt.Errorf("a fetch of %s-%d at %d has made no progress, want to read up to %d",
					topic, p.Partition, position, end)
			}
			position = next
		}
	}
	slices.Sort(values)
	return values, nil
}

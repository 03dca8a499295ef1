package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/singleflight"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security/sourcedial"
)

// Bounds on the waits for one broker of the source.
const (
	dialTimeout    = 5 * time.Second
	requestTimeout = 10 * time.Second
)

// firstMetadataWithIDs is the first version of Metadata that has topic IDs (KIP-516, Kafka 2.8).
const firstMetadataWithIDs = 10

// maxSourceBrokers bounds the connections and goroutines that a source can make a link use.
const maxSourceBrokers = 1000

// source has the connections to the brokers of a source cluster. It belongs to one goroutine, which may let others send
// requests while it waits for them. Only topics and close must not run concurrently with anything.
type source struct {
	dialer    *sourcedial.Source
	clientID  string
	bootstrap []string
	// brokers has the addresses from the latest Metadata response, by node ID.
	brokers map[int32]string
	// current is the address that sent that response.
	current string
	turn    int

	mu        sync.Mutex
	clusterID string // empty until a new link has connected
	conns     map[string]*rpc.Conn
	// connecting lets concurrent requests share a new connection. Its keys are addresses.
	connecting singleflight.Group
}

// openSource does no IO. The caller must close the result.
func (r *Runner) openSource(link *metadata.MirrorLink) (*source, error) {
	dialer, err := sourcedial.Open(link.Properties.Map(), r.opts.Source)
	if err != nil {
		return nil, fmt.Errorf("the link's client properties cannot be used: %w", err)
	}
	return &source{
		dialer: dialer, clientID: kafka.LinkClientIDPrefix + r.opts.ClusterID,
		bootstrap: link.Bootstrap, clusterID: link.SourceClusterID, conns: map[string]*rpc.Conn{},
	}, nil
}

func (s *source) close() {
	s.closeUnless(func(string) bool { return false })
	s.dialer.Close()
}

// closeUnless closes the connections to the addresses that keep rejects.
func (s *source) closeUnless(keep func(address string) bool) {
	for _, address := range slices.Sorted(maps.Keys(s.conns)) {
		if !keep(address) {
			s.conns[address].Close()
			delete(s.conns, address)
		}
	}
}

// connect returns the connection to the source's broker at address, and opens it if necessary.
func (s *source) connect(ctx context.Context, address string) (*rpc.Conn, error) {
	conn, err, _ := s.connecting.Do(address, func() (any, error) { return s.reuseOrDial(ctx, address) })
	return conn.(*rpc.Conn), err
}

func (s *source) reuseOrDial(ctx context.Context, address string) (*rpc.Conn, error) {
	s.mu.Lock()
	conn, clusterID := s.conns[address], s.clusterID
	s.mu.Unlock()
	if conn != nil && !conn.Failed() {
		return conn, nil
	}
	if conn != nil {
		conn.Close()
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var err error
	if options := (rpc.DialOptions{ClientID: s.clientID}); clusterID == "" {
		conn, clusterID, err = s.dialer.Identify(ctx, address, options)
	} else {
		conn, err = s.dialer.Dial(ctx, address, clusterID, options)
	}
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[address], s.clusterID = conn, clusterID
	return conn, nil
}

// request sends req to the source's broker at address, and returns the response, which is of type T.
func request[T kmsg.Response](ctx context.Context, s *source, address string, req kmsg.Request) (none T, err error) {
	conn, err := s.connect(ctx, address)
	if err != nil {
		return none, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := conn.Request(ctx, req)
	if err != nil {
		conn.Close() // the next request would wait behind the abandoned one
		return none, fmt.Errorf("the %s request to the source at %s failed: %w", kmsg.NameForKey(req.Key()), address,
			err)
	}
	spec, _ := call.In(req)
	hasLists := spec == call.MirrorStatus.Spec || spec == call.Access.Spec
	if hasLists && !isPlausibleStatus(resp.(*kmsg.DescribeClusterResponse)) {
		return none, fmt.Errorf("the source at %s has sent a status that no Stele broker sends", address)
	}
	return resp.(T), nil
}

// isPlausibleStatus reports whether the JSON of a MirrorStatus response decodes to only a few times its size. In a
// crafted array such as [0,0,0], every two bytes would become a struct of 200.
func isPlausibleStatus(resp *kmsg.DescribeClusterResponse) bool {
	const minElementBytes, shortElements = 32, 1000
	body := extension.TagCall.Get(&resp.UnknownTags)
	// The members of an object are separated by commas too, but each also has a colon.
	elements, inString := 0, false
	for i := 0; i < len(body); i++ {
		switch c := body[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == ',' || c == '{':
			elements++
		case c == ':':
			elements--
		}
	}
	return elements <= shortElements+len(body)/minElementBytes
}

// addresses returns those of the source's brokers, sorted. An address that several brokers share appears once.
func (s *source) addresses() []string { return slices.Compact(slices.Sorted(maps.Values(s.brokers))) }

// eachBroker calls ask for all brokers of the source at once, so that one that hangs does not delay the others. The
// results are in the order of addresses.
func eachBroker[T any](s *source, ask func(address string) (T, error)) (results []T, errs []error) {
	addresses := s.addresses()
	results, errs = make([]T, len(addresses)), make([]error, len(addresses))
	var all sync.WaitGroup
	for i, address := range addresses {
		all.Go(func() { results[i], errs[i] = ask(address) })
	}
	all.Wait()
	return results, errs
}

// sourceTopic is a topic in a Metadata response of the source.
type sourceTopic struct {
	name     string
	id       kafka.UUID
	internal bool
	// partitions is indexed by partition.
	partitions []kmsg.MetadataResponseTopicPartition
}

// leaderEpoch returns the highest one of the partitions, or -1.
func (t *sourceTopic) leaderEpoch() int32 {
	highest := int32(-1)
	for _, p := range t.partitions {
		highest = max(highest, p.LeaderEpoch)
	}
	return highest
}

// replicationFactor returns the lowest one of the partitions, because one that is being moved has additional replicas.
func (t *sourceTopic) replicationFactor() int16 {
	fewest := slices.MinFunc(t.partitions, func(a, b kmsg.MetadataResponseTopicPartition) int {
		return cmp.Compare(len(a.Replicas), len(b.Replicas))
	})
	return int16(min(len(fewest.Replicas), 1<<15-1))
}

func (t *sourceTopic) describe() extension.SourceTopic {
	return extension.SourceTopic{
		Topic: t.name, ID: t.id, Partitions: int32(len(t.partitions)), LeaderEpoch: t.leaderEpoch(),
	}
}

// topics returns the topics that the link may describe at the source, sorted by name. It also learns the source's
// brokers.
func (s *source) topics(ctx context.Context) ([]*sourceTopic, error) {
	resp, err := s.metadata(ctx)
	if err != nil {
		return nil, err
	}
	if resp.Version < firstMetadataWithIDs {
		return nil, errors.New("the source has no topic IDs; mirroring needs Apache Kafka 2.8 or later, or " +
			"an equivalent")
	}
	if len(resp.Brokers) > maxSourceBrokers {
		return nil, fmt.Errorf("the source lists %d brokers, and a link supports %d", len(resp.Brokers), maxSourceBrokers)
	}
	s.brokers = map[int32]string{}
	for _, b := range resp.Brokers {
		s.brokers[b.NodeID] = net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
	}
	addresses := s.addresses()
	s.closeUnless(func(address string) bool { return address == s.current || slices.Contains(addresses, address) })
	var topics []*sourceTopic
	for _, t := range resp.Topics {
		slices.SortFunc(t.Partitions, func(a, b kmsg.MetadataResponseTopicPartition) int {
			return cmp.Compare(a.Partition, b.Partition)
		})
		// A topic that is being created can lack partitions. The next round finds it complete.
		complete := len(t.Partitions) > 0 && int(t.Partitions[len(t.Partitions)-1].Partition) == len(t.Partitions)-1
		if t.ErrorCode == 0 && t.Topic != nil && kafka.ValidTopicName(*t.Topic) == "" && complete {
			topics = append(topics, &sourceTopic{
				name: *t.Topic, id: t.TopicID, internal: t.IsInternal, partitions: t.Partitions,
			})
		}
	}
	slices.SortFunc(topics, func(a, b *sourceTopic) int { return cmp.Compare(a.name, b.name) })
	return topics, nil
}

// metadata asks the first broker that responds for all topics.
func (s *source) metadata(ctx context.Context) (*kmsg.MetadataResponse, error) {
	var failure error
	for _, address := range s.candidates() {
		resp, err := request[*kmsg.MetadataResponse](ctx, s, address, kmsg.NewPtrMetadataRequest())
		if err == nil && len(resp.Brokers) == 0 {
			err = fmt.Errorf("the source at %s knows no running broker", address)
		}
		if err == nil {
			s.current = address
			return resp, nil
		}
		// A rejection needs an operator, so it says more than another broker that is down.
		if failure == nil || (isRejection(err) && !isRejection(failure)) {
			failure = err
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil, failure
}

// candidates returns the addresses to ask for metadata, in order. The connected brokers take turns, so that one with
// stale metadata cannot hide a change for good. The bootstrap servers come before the others: a source may have moved.
func (s *source) candidates() []string {
	var connected, others []string
	for _, address := range s.addresses() {
		if conn := s.conns[address]; conn != nil && !conn.Failed() {
			connected = append(connected, address)
		} else {
			others = append(others, address)
		}
	}
	s.turn++
	first := s.turn % max(len(connected), 1)
	var unique []string
	for _, address := range slices.Concat(connected[first:], connected[:first], s.bootstrap, others) {
		if !slices.Contains(unique, address) {
			unique = append(unique, address)
		}
	}
	return unique
}

// isRejection reports whether the source was reached, but cannot be used with the link as it is.
func isRejection(err error) bool {
	_, credentials := errors.AsType[*sourcedial.CredentialsError](err)
	_, wrongCluster := errors.AsType[*sourcedial.WrongClusterError](err)
	return credentials || wrongCluster
}

// Isolation levels of ListOffsets.
const (
	readUncommitted int8 = 0
	readCommitted   int8 = 1
)

// ends returns the end offsets of topics by name and partition: the high watermarks or the last stable offsets,
// depending on isolation. An offset is -1 if its leader has not given it in the leader epoch that topics has.
func (s *source) ends(ctx context.Context, topics []*sourceTopic, isolation int8) map[string][]int64 {
	const latest = -1
	return s.offsets(ctx, topics, latest, isolation)
}

// starts is like ends, for the log start offsets.
func (s *source) starts(ctx context.Context, topics []*sourceTopic) map[string][]int64 {
	const earliest = -2
	return s.offsets(ctx, topics, earliest, readUncommitted)
}

func (s *source) offsets(ctx context.Context, topics []*sourceTopic, timestamp int64, isolation int8) map[string][]int64 {
	ends := map[string][]int64{}
	requests := map[string]*kmsg.ListOffsetsRequest{} // by address
	for _, t := range topics {
		ends[t.name] = slices.Repeat([]int64{-1}, len(t.partitions))
		for _, p := range t.partitions {
			address, known := s.brokers[p.Leader]
			if !known {
				continue
			}
			req := requests[address]
			if req == nil {
				req = kmsg.NewPtrListOffsetsRequest()
				req.IsolationLevel = isolation
				requests[address] = req
			}
			if len(req.Topics) == 0 || req.Topics[len(req.Topics)-1].Topic != t.name {
				req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: t.name})
			}
			last := &req.Topics[len(req.Topics)-1]
			last.Partitions = append(last.Partitions, kmsg.ListOffsetsRequestTopicPartition{
				Partition: p.Partition, CurrentLeaderEpoch: p.LeaderEpoch, Timestamp: timestamp,
			})
		}
	}
	responses, _ := eachBroker(s, func(address string) (*kmsg.ListOffsetsResponse, error) {
		if requests[address] == nil {
			return nil, nil
		}
		return request[*kmsg.ListOffsetsResponse](ctx, s, address, requests[address])
	})
	for _, resp := range responses {
		if resp == nil {
			continue
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 && p.Partition >= 0 && int(p.Partition) < len(ends[t.Topic]) {
					ends[t.Topic][p.Partition] = p.Offset
				}
			}
		}
	}
	return ends
}

// logEnds is like ends, for the leaders' log end offsets. A consumer can learn those only as the end of the current leader epoch.
func (s *source) logEnds(ctx context.Context, topics []*sourceTopic) map[string][]int64 {
	ends := map[string][]int64{}
	for _, t := range topics {
		ends[t.name] = slices.Repeat([]int64{-1}, len(t.partitions))
	}
	responses, _ := eachBroker(s, func(address string) (*kmsg.OffsetForLeaderEpochResponse, error) {
		req := s.currentEpochsAt(address, topics)
		if len(req.Topics) == 0 {
			return nil, nil
		}
		return request[*kmsg.OffsetForLeaderEpochResponse](ctx, s, address, req)
	})
	for _, resp := range responses {
		if resp == nil {
			continue
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 && p.Partition >= 0 && int(p.Partition) < len(ends[t.Topic]) {
					ends[t.Topic][p.Partition] = p.EndOffset
				}
			}
		}
	}
	return ends
}

// currentEpochsAt returns the request for the ends of the leader epochs in which the broker at address leads.
func (s *source) currentEpochsAt(address string, topics []*sourceTopic) *kmsg.OffsetForLeaderEpochRequest {
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for _, t := range topics {
		requested := kmsg.OffsetForLeaderEpochRequestTopic{Topic: t.name}
		for _, p := range t.partitions {
			if s.brokers[p.Leader] == address {
				requested.Partitions = append(requested.Partitions, kmsg.OffsetForLeaderEpochRequestTopicPartition{
					Partition: p.Partition, CurrentLeaderEpoch: p.LeaderEpoch, LeaderEpoch: p.LeaderEpoch,
				})
			}
		}
		if len(requested.Partitions) > 0 {
			req.Topics = append(req.Topics, requested)
		}
	}
	return req
}

// codeName returns the name of a protocol error code.
func codeName(code int16) string { return kerr.TypedErrorForCode(code).Message }

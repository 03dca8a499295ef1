package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// electionTimeout is how long a leader that was just elected may take to know its high watermark.
const electionTimeout = 5 * time.Second

// ListOffsets calls list, and retries for up to five seconds while a partition reports a leader change (KIP-207), or
// its leader has crashed and is about to be replaced.
func ListOffsets(
	ctx context.Context, list func(context.Context, ...string) (kadm.ListedOffsets, error), topics ...string,
) (listed kadm.ListedOffsets, err error) {
	for range Attempts(ctx, electionTimeout) {
		listed, err = list(ctx, topics...)
		settling := errors.Is(err, syscall.ECONNREFUSED)
		listed.Each(func(o kadm.ListedOffset) {
			settling = settling || errors.Is(o.Err, kerr.OffsetNotAvailable) ||
				errors.Is(o.Err, kerr.NotLeaderForPartition)
		})
		if !settling {
			return listed, err
		}
	}
	return listed, cmp.Or(ctx.Err(), err)
}

// QueryTimeout bounds each query of a description. After a timeout the description is returned without that part.
const QueryTimeout = 3 * time.Second

// ViaBootstrap returns a kmsg.Requestor that tries the bootstrap servers of a client in order, and then the other
// brokers that the client knows: the only bootstrap server may have crashed since the command began. Left to choose, the
// client might pick a hung broker.
func ViaBootstrap(client *kgo.Client) kmsg.Requestor { return bootstrapServers{client} }

type bootstrapServers struct{ client *kgo.Client }

// Request returns the first response, or else the error of the first server.
func (b bootstrapServers) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	var first error
	for _, broker := range slices.Concat(b.client.SeedBrokers(), b.client.DiscoveredBrokers()) {
		resp, err := Reconnecting(broker).Request(ctx, req)
		if err == nil {
			return resp, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

// DescribeTimeout replaces a deadline error with a readable message.
func DescribeTimeout(err error) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		what, _, _ := strings.Cut(err.Error(), ": ")
		return Unavailable("%s: no response within %v", what, QueryTimeout)
	}
	return err
}

// OffsetsMissing returns the error for a result that lacks some offsets of a topic.
func OffsetsMissing(topic string) error {
	return Unavailable("some offsets of %s are unknown: a partition has no leader, its leader does not respond, or "+
		"a new leader does not know the high watermark yet, as while too few replicas are in sync", topic)
}

// CheckNoneFenced returns an error that names the fenced brokers. A request to all brokers skips them without an error.
func CheckNoneFenced(ctx context.Context, client *kgo.Client) error {
	resp, err := RequestCluster(ctx, ViaBootstrap(client), WithFenced)
	if err != nil {
		return WrapError("describe the cluster", err)
	}
	var fenced []error
	for _, b := range resp.Brokers {
		if b.IsFenced {
			fenced = append(fenced, fmt.Errorf("broker %d is fenced and was not queried", b.NodeID))
		}
	}
	return errors.Join(fenced...)
}

// RequestCoordinators sends req to every broker. topic is the internal topic whose leaders hold the requested state.
// It returns the successful responses, and in missing why they may not cover all of it; err is set if there are none.
// req must ask for its extension.Coverage, and outcome returns the error code and the tags of a response.
func RequestCoordinators(ctx context.Context, client *kgo.Client, what, topic string, req kmsg.Request,
	outcome func(kmsg.Response) (errorCode int16, tags *kmsg.Tags),
) (responses []kgo.ResponseShard, missing, err error) {
	var responded []int32
	var coverages []*extension.Coverage
	for _, shard := range client.RequestSharded(ctx, req) {
		if shard.Err == nil {
			errorCode, tags := outcome(shard.Resp)
			shard.Err = kerr.ErrorForCode(errorCode)
			coverages = append(coverages, extension.CoverageOf(tags))
		}
		if errors.Is(shard.Err, io.EOF) {
			// The protocol has no error for a list that exceeds the broker's limit on one response.
			shard.Err = fmt.Errorf("the broker closed the connection (%w); if its log says that the response was too "+
				"large, narrow the list with a filter, or raise queued.max.request.bytes", shard.Err)
		}
		if shard.Err != nil {
			err = WrapError(what, shard.Err)
			missing = errors.Join(missing,
				WrapError(fmt.Sprintf("%s of broker %d", what, shard.Meta.NodeID), shard.Err))
			continue
		}
		responses, responded = append(responses, shard), append(responded, shard.Meta.NodeID)
	}
	if len(responses) == 0 && err != nil {
		return nil, nil, err
	}
	if missing == nil {
		missing = cmp.Or(checkLeaders(ctx, client, topic, responded), CheckCoverage(topic, coverages))
	}
	return responses, missing, nil
}

// CheckCoverage returns a transient error if the responses of all brokers lack a coordinator of an internal topic.
func CheckCoverage(topic string, responses []*extension.Coverage) error {
	if uncovered := extension.Uncovered(responses); uncovered > 0 {
		return Unavailable("no broker has responded for %s of %s, as happens while brokers fail or start; try again, and "+
			"if the error stays, run `stele doctor`", humanize.Plural(uncovered, "partition"), topic)
	}
	return nil
}

// checkLeaders returns an error unless each partition of an internal topic is led by one of the brokers.
func checkLeaders(ctx context.Context, client *kgo.Client, topic string, brokers []int32) error {
	resp, err := RequestMetadata(ctx, ViaBootstrap(client), topic)
	if err != nil {
		return WrapError("describe topic "+topic, err)
	}
	for _, t := range resp.Topics {
		if t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			return CheckNoneFenced(ctx, client)
		}
		offline := 0
		for _, p := range t.Partitions {
			if !slices.Contains(brokers, p.Leader) {
				offline++
			}
		}
		if offline > 0 {
			return Unavailable("%d of %d partitions of %s have no leader; `stele cluster describe` shows which "+
				"brokers are down", offline, len(t.Partitions), topic)
		}
	}
	return nil
}

// StringOrEmpty returns a nullable string of the protocol, or "" if it is null.
func StringOrEmpty(text *string) string {
	if text == nil {
		return ""
	}
	return *text
}

// OrEmpty replaces nil with an empty slice, so that JSON has [] instead of null.
func OrEmpty(ids []int32) []int32 {
	if ids == nil {
		return []int32{}
	}
	return ids
}

// BrokerResponses is the result of sending one request to every unfenced broker.
type BrokerResponses[T any] struct {
	ClusterID string
	Brokers   []int32 // the brokers that responded
	Values    []T     // their responses, in the same order
	Missing   []error // an error for each of the other brokers
}

// AllFailed returns the first error if no broker has responded.
func (r BrokerResponses[T]) AllFailed() error {
	if len(r.Values) > 0 {
		return nil
	}
	return cmp.Or(r.Missing...)
}

// CallBrokers makes a call to every unfenced broker; see AskBrokers.
func CallBrokers[Req, Resp any](
	ctx context.Context, client *kgo.Client, what string, c call.Call[Req, Resp], request Req,
) (BrokerResponses[Resp], error) {
	send := func(ctx context.Context, b *kgo.Broker) (Resp, error) { return c.Send(ctx, b, request) }
	return AskBrokers(ctx, client, what, send)
}

// AskBrokers calls ask for every unfenced broker concurrently. It fails only if it cannot list the brokers. The error of
// a broker starts with what, such as "list the clients of", followed by "broker 2".
func AskBrokers[T any](
	ctx context.Context, client *kgo.Client, what string, ask func(context.Context, *kgo.Broker) (T, error),
) (responses BrokerResponses[T], err error) {
	started := time.Now()
	cluster, err := RequestCluster(ctx, ViaBootstrap(client))
	if err != nil {
		return responses, WrapError("describe the cluster", err)
	}
	// On a saturated network every broker is slow, and that is when an operator most needs their answers.
	ctx, cancel := context.WithTimeout(ctx, max(QueryTimeout, 3*time.Since(started)))
	defer cancel()
	results, errs := make([]T, len(cluster.Brokers)), make([]error, len(cluster.Brokers))
	var all sync.WaitGroup
	for i, b := range cluster.Brokers {
		all.Go(func() { results[i], errs[i] = ask(ctx, client.Broker(int(b.NodeID))) })
	}
	all.Wait()
	responses.ClusterID = cluster.ClusterID
	for i, b := range cluster.Brokers {
		if errs[i] != nil {
			failure := WrapError(fmt.Sprint(what, " broker ", b.NodeID), errs[i])
			responses.Missing = append(responses.Missing, DescribeTimeout(failure))
			continue
		}
		responses.Brokers = append(responses.Brokers, b.NodeID)
		responses.Values = append(responses.Values, results[i])
	}
	return responses, nil
}

// Reconnecting returns a kmsg.Requestor that repeats a request once if the connection was closed: a client does not
// notice that a broker has restarted until it uses the old connection. The request must be safe to repeat.
func Reconnecting(to kmsg.Requestor) kmsg.Requestor { return retryOnClose{to} }

type retryOnClose struct{ to kmsg.Requestor }

func (r retryOnClose) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	resp, err := r.to.Request(ctx, req)
	// An earlier request that timed out closes the shared connection, possibly after this one was queued on it.
	if kgo.IsRetryableBrokerErr(err) && !errors.Is(err, os.ErrDeadlineExceeded) {
		resp, err = r.to.Request(ctx, req)
	}
	return resp, err
}

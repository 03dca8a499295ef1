package mirrorlink

import (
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

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// probeTimeout bounds a probe, so that the client gets its reason before it gives up.
const probeTimeout = 9 * time.Second

// Probe contacts the source of a link now, on connections of its own. A definition in probe must be valid.
func (r *Runner) Probe(ctx context.Context, probe extension.MirrorProbe) extension.MirrorSource {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	result, err := r.probe(ctx, probe)
	if err != nil {
		return extension.MirrorSource{Error: err.Error()}
	}
	return result
}

func (r *Runner) probe(ctx context.Context, probe extension.MirrorProbe) (result extension.MirrorSource, err error) {
	link, err := linkToProbe(r.opts.Broker.Image(), probe)
	if err != nil {
		return result, err
	}
	source, err := r.openSource(link)
	if err != nil {
		return result, err
	}
	defer source.close()
	if probe.Sync {
		stopConnecting := source.connectEarly(ctx)
		done, err := r.finalRound(ctx, probe.Link, probe.Compare)
		stopConnecting()
		if err != nil {
			return result, err
		}
		result.Problems = done.problems
		result.OffsetsPending, result.ActiveGroups = done.offsetsPending, done.activeGroups
	}
	topics, err := source.topics(ctx)
	if err != nil {
		return result, err
	}
	result.ClusterID = source.clusterID
	image, selection := r.opts.Broker.Image(), newSelection(link.MirrorSettings)
	if address, own := source.addressIn(image); own {
		return result, fmt.Errorf("the source's broker at %s is one of this cluster; give the address of "+
			"another cluster", address)
	}
	topics = slices.DeleteFunc(topics, func(t *sourceTopic) bool {
		return !selection.hasTopic(t) && !link.Owns(image.MirroredTopic(t.id))
	})
	if len(probe.Compare) > 0 {
		result.Differences, err = r.compare(ctx, probe, source, topics)
		if err != nil {
			return result, err
		}
	}
	// The offsets come last, so that they show any write during the comparison.
	var starts, ends, stableEnds, logEnds map[string][]int64
	if probe.Ends {
		// All at once, because the applications of a distant source wait for every round trip.
		var reading sync.WaitGroup
		reading.Go(func() { starts = source.starts(ctx, topics) })
		reading.Go(func() { stableEnds = source.ends(ctx, topics, readCommitted) })
		reading.Go(func() { ends = source.ends(ctx, topics, readUncommitted) })
		reading.Go(func() { logEnds = source.logEnds(ctx, topics) })
		err := source.identify(ctx, topics, &result)
		reading.Wait()
		if err != nil {
			return result, err
		}
	}
	var mirrors map[string]*extension.MirrorTopic
	// A promotion must not wait for a topic that is not mirrored because the source only keeps its copy.
	isUnmirrored := func(t *sourceTopic) bool { return !link.Owns(image.MirroredTopic(t.id)) }
	if probe.Promotions || (result.IsStele && slices.ContainsFunc(topics, isUnmirrored)) {
		if mirrors, err = source.mirrors(ctx, source.current); err != nil {
			return result, err
		}
	}
	for _, t := range topics {
		described := t.describe()
		described.Ends, described.StableEnds, described.Mirror = ends[t.name], stableEnds[t.name], mirrors[t.name]
		described.Starts, described.LogEnds = starts[t.name], logEnds[t.name]
		result.Topics = append(result.Topics, described)
	}
	return result, nil
}

// connectEarly connects to the source's brokers in the background, which takes several round trips. s must not be used
// until stop has returned. Errors are left to the requests that follow, which connect again.
func (s *source) connectEarly(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var connecting sync.WaitGroup
	connecting.Go(func() {
		if _, err := s.topics(ctx); err == nil {
			eachBroker(s, func(address string) (*rpc.Conn, error) { return s.connect(ctx, address) })
		}
	})
	return func() {
		cancel()
		connecting.Wait()
	}
}

// compare serves MirrorProbe.Compare.
func (r *Runner) compare(
	ctx context.Context, probe extension.MirrorProbe, source *source, topics []*sourceTopic,
) ([]extension.MirrorDifference, error) {
	l := r.link(probe.Link)
	if l == nil {
		return nil, fmt.Errorf("broker %d does not run the link %s", r.opts.Broker.NodeID(), probe.Link)
	}
	isRequested := map[kafka.UUID]bool{}
	for _, id := range probe.Compare {
		isRequested[id] = true
	}
	topics = slices.DeleteFunc(slices.Clone(topics), func(t *sourceTopic) bool { return !isRequested[t.id] })
	return l.compareGroupsAndSettings(ctx, source, topics), nil
}

// identify sets IsStele and HasHandover. topics are some that the link may describe.
func (s *source) identify(ctx context.Context, topics []*sourceTopic, result *extension.MirrorSource) error {
	conn, err := s.connect(ctx, s.current)
	if err != nil {
		return err
	}
	if _, _, mayServeCalls := conn.PeerVersions(kmsg.DescribeCluster.Int16()); !mayServeCalls {
		return nil
	}
	var query extension.MirrorQuery
	if len(topics) > 0 {
		query.Topics = []string{topics[0].name} // keeps the response small
	}
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, s, s.current, call.MirrorStatus.Request(query))
	if err != nil {
		return err
	}
	status, err := call.MirrorStatus.Result(resp)
	// That is the only error with which Stele rejects the call. A managed service may use any other.
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("the source no longer lets the link describe its topics: %w", err)
	}
	result.IsStele, result.HasHandover = err == nil, len(status.Handovers) > 0
	return nil
}

// addressIn returns an address that the source advertises, and a broker in image too. The cluster IDs cannot tell a
// link to the cluster itself: clusters that were started from one container image or in one test often have the same.
func (s *source) addressIn(image *metadata.Image) (address string, found bool) {
	for id, broker := range image.Brokers().All() {
		for _, endpoint := range broker.Endpoints {
			if address := net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port))); s.brokers[id] == address {
				return address, true
			}
		}
	}
	return "", false
}

// linkToProbe returns the link of a probe, as it would be with the probe's definition.
func linkToProbe(image *metadata.Image, probe extension.MirrorProbe) (*metadata.MirrorLink, error) {
	existing, exists := image.MirrorLink(probe.Link)
	if probe.Definition == nil && !exists {
		return nil, fmt.Errorf("there is no link %s; `stele mirror status` lists the links", probe.Link)
	}
	if probe.Definition == nil {
		return existing, nil
	}
	link := &metadata.MirrorLink{
		Name: probe.Link, MirrorSettings: probe.Definition.MirrorSettings,
		SourceClusterID: probe.Definition.SourceClusterID,
	}
	properties := probe.Definition.Properties
	if properties == nil && exists {
		kept, err := existing.PropertiesFor(link.Bootstrap)
		if err != nil {
			return nil, err
		}
		link.Properties = kept
	}
	for _, name := range slices.Sorted(maps.Keys(properties)) {
		link.Properties = append(link.Properties, metadata.MirrorProperty{Name: name, Value: properties[name]})
	}
	return link, nil
}

// finalRound makes a link's goroutine run a round now. On any other goroutine or broker, it could be overtaken by a
// round that has read older offsets.
func (r *Runner) finalRound(ctx context.Context, name string, toPromote []kafka.UUID) (*round, error) {
	l := r.link(name)
	if l == nil {
		return nil, fmt.Errorf("broker %d does not run the link %s", r.opts.Broker.NodeID(), name)
	}
	errSlow := errors.New("copying the source's topics and group offsets takes too long")
	result := make(chan *round, 1)
	select {
	case l.finalRounds <- roundRequest{toPromote, result}:
	case <-l.stopped:
		return nil, fmt.Errorf("broker %d has stopped running the link %s", r.opts.Broker.NodeID(), name)
	case <-ctx.Done():
		return nil, errSlow
	}
	select {
	case done := <-result:
		return done, done.err
	case <-ctx.Done():
		return nil, errSlow
	}
}

// mirrors returns the topics that the source itself mirrors or has promoted, by name, as its broker at address
// knows them.
func (s *source) mirrors(ctx context.Context, address string) (map[string]*extension.MirrorTopic, error) {
	req := call.MirrorStatus.Request(extension.MirrorQuery{})
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, s, address, req)
	if err != nil {
		return nil, err
	}
	status, err := call.MirrorStatus.Result(resp)
	if err != nil {
		return nil, fmt.Errorf("the source at %s has promoted no topics: %w", address, err)
	}
	mirrors := map[string]*extension.MirrorTopic{}
	for i, t := range status.Topics {
		mirrors[t.Topic] = &status.Topics[i]
	}
	return mirrors, nil
}

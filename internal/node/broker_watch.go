package node

import (
	"context"
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/diagnosis/watch"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// openWatcher creates this broker's part in watching the cluster. serveClients starts it.
func (b *brokerPart) openWatcher() {
	peers := lifecycle.NewPeers(b.lifecycle, b.config.InterBrokerListener(), extension.WatcherClientID)
	// A broker that is cut off from the controller would otherwise hear from no watcher, and become a second one.
	peers.IncludeFenced = true
	b.onStop(peers.Close)
	exchange := func(ctx context.Context, peer int32, request extension.WatchExchange) (extension.WatchExchange, error) {
		resp, err := peers.Do(ctx, peer, call.WatchExchange.Request(request), 0)
		if err != nil && ctx.Err() == nil {
			// The connection may date from before a restart of the peer. An exchange is safe to repeat.
			resp, err = peers.Do(ctx, peer, call.WatchExchange.Request(request), 0)
		}
		if err != nil {
			return extension.WatchExchange{}, err
		}
		return call.WatchExchange.Result(resp)
	}
	b.watcher = watch.Open(watch.Options{
		Broker: b.id, ClusterID: b.data.ClusterID, Interval: b.config.Duration(config.DoctorIntervalMs),
		Collect: b.collectSnapshot, Peers: b.otherBrokers, Exchange: exchange,
		Receivers: func() []notify.Receiver {
			return notify.Receivers(lifecycle.Layers(b.lifecycle.Image(), b.config, b.id))
		},
		ClusterName: func() string {
			return lifecycle.Settings(b.lifecycle.Image(), b.config, b.id).String(config.ClusterName)
		},
		Sender: notify.Sender{Dial: b.opts.Dial},
		FS:     b.fs, Dir: b.data.MetadataDir, Ledger: b.ledger, Logger: b.logger,
	})
}

func (b *brokerPart) otherBrokers() (ids []int32) {
	for id := range b.lifecycle.Image().Brokers().All() {
		if id != b.id {
			ids = append(ids, id)
		}
	}
	return ids
}

// collectSnapshot does what `stele doctor` does, on the inter-broker listener and with this broker's credentials.
func (b *brokerPart) collectSnapshot(ctx context.Context, o rules.Options) (*rules.Snapshot, error) {
	own := b.interBrokerAddress(b.id)
	if b.lifecycle.MetadataLag() <= extension.StaleMetadata {
		if collected, err := b.collectFrom(ctx, o, []string{own}); err == nil {
			return collected, nil
		}
	}
	// This broker does not respond, or has stale metadata. Only the others can then tell how the cluster is.
	seeds := []string{own}
	for _, id := range b.otherBrokers() {
		seeds = append(seeds, b.interBrokerAddress(id))
	}
	return b.collectFrom(ctx, o, seeds)
}

func (b *brokerPart) collectFrom(ctx context.Context, o rules.Options, seeds []string) (*rules.Snapshot, error) {
	own := b.interBrokerAddress(b.id)
	listener := b.config.InterBrokerListener()
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		// Behind a port mapping, as in a container, a broker cannot reach its own advertised address.
		if address == own {
			address = b.server.Addr(listener).String()
		}
		return b.opts.Dial(ctx, network, address)
	}
	options := []kgo.Opt{kgo.SeedBrokers(seeds...), kgo.ClientID(extension.WatcherClientID), admin.Software(),
		kgo.DisableClientMetrics()}
	if secured := b.security.secured(listener); secured != nil && secured.Client() != nil {
		options = append(options, kgo.Dialer(secured.Client().Dialer(dial)))
	} else {
		options = append(options, kgo.Dialer(dial))
	}
	if mechanism := b.security.dialers.interBroker.SASL; mechanism != nil {
		options = append(options, kgo.SASL(mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return snapshot.Collect(ctx, client, o)
}

// interBrokerAddress returns the advertised address of a broker's inter-broker listener. For a broker that has just been
// unregistered, that is an address without a port.
func (b *brokerPart) interBrokerAddress(id int32) string {
	var endpoint metadata.Endpoint
	if registration, ok := b.lifecycle.Image().Broker(id); ok {
		endpoint, _ = registration.Endpoint(b.config.InterBrokerListener())
	}
	return net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port)))
}

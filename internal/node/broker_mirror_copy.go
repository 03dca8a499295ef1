package node

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/replication/mirror"
	"github.com/stelelog/stele/internal/security/sourcedial"
)

// maxSourceResponse bounds a response of a link's source, which returns the first batch whatever its size (KIP-74). It has room
// for the largest batch that Apache Kafka accepts with its default socket.request.max.bytes of 100 MiB.
const maxSourceResponse = 128 << 20

// startMirrorCopying creates the component that copies the records of mirrored topics.
func (b *brokerPart) startMirrorCopying() {
	b.mirrors = mirror.New(mirror.Options{
		BrokerID: b.id, Replicas: b.replicas, Points: b.mirrorPoints, Open: b.openMirrorSource,
		Logger: b.logger, Ledger: b.ledger,
	})
	b.onStop(b.mirrors.Close)
}

func (b *brokerPart) openMirrorSource(link *metadata.MirrorLink) (mirror.Source, error) {
	source, err := sourcedial.Open(link.Properties.Map(), sourcedial.Options{
		Dial: b.opts.Dial, AWS: b.opts.AWSIdentity, ResponseBytes: maxSourceResponse + mirror.LinkResponseBytes,
	})
	if err != nil {
		return nil, err
	}
	// With the client ID, the source's operator can recognize the link, and give it a quota.
	options := rpc.DialOptions{ClientID: fmt.Sprintf("stele-mirror-%s-%d", link.Name, b.id), MaxFrame: maxSourceResponse}
	return mirrorSource{source, link.SourceClusterID, options}, nil
}

// mirrorSource implements mirror.Source.
type mirrorSource struct {
	*sourcedial.Source
	clusterID string
	options   rpc.DialOptions
}

func (s mirrorSource) Dial(ctx context.Context, address string) (mirror.Conn, error) {
	conn, err := s.Source.Dial(ctx, address, s.clusterID, s.options)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

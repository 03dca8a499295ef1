// Package s3store opens the S3 store that a node's settings name. It is separate from package node so that a program
// links the S3 client only if it passes Open as node.Options.OpenS3.
package s3store

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
)

// Open returns the store that an s3:// value of remote.log.storage.url names. It sends no request.
func Open(c *config.Broker) (tier.Store, error) {
	u, err := c.RemoteStorageURL()
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url %w", err)
	}
	store, err := s3.New(s3.Options{
		Bucket: u.Host, Prefix: u.Path, Endpoint: c.String(config.RemoteLogStorageS3Endpoint),
		Region: c.String(config.RemoteLogStorageS3Region), Encryption: c.String(config.RemoteLogStorageS3SSE),
		KMSKeyID: c.String(config.RemoteLogStorageS3SSEKMSKeyID),
	})
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url: %w", err)
	}
	return store, nil
}

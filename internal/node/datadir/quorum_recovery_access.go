package datadir

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/storage/tier"
)

// bucketWait is how long a recovery waits for the bucket. The cluster is down meanwhile.
const bucketWait = 10 * time.Second

// ReadRestorePoint returns RecoverOptions.RestorePoint, from the store that open returns. It returns nil, and does not call open,
// if the node's settings name no store that the cluster writes to. It takes at most ten seconds.
func (s *Stopped) ReadRestorePoint(ctx context.Context, open func() (tier.Store, error)) *quorumrecovery.RestorePoint {
	c := s.dirs.config
	if !c.Bool(config.RemoteLogStorageSystemEnable) || c.Bool(config.RemoteLogStorageReadOnly) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, bucketWait)
	defer cancel()
	read := make(chan *quorumrecovery.RestorePoint, 1)
	// A read of a shared directory whose server is gone cannot be interrupted. This goroutine then ends with the process.
	go func() {
		point, err := s.latestPoint(ctx, open)
		if err != nil {
			point = &quorumrecovery.RestorePoint{Failure: err.Error()}
		}
		read <- point
	}()
	select {
	case point := <-read:
		return point
	case <-ctx.Done():
		return &quorumrecovery.RestorePoint{Failure: fmt.Sprint("the bucket has not responded within ", bucketWait)}
	}
}

func (s *Stopped) latestPoint(ctx context.Context, open func() (tier.Store, error)) (*quorumrecovery.RestorePoint, error) {
	store, err := open()
	if err != nil {
		return nil, err
	}
	point, err := tier.Bucket{Store: store, ClusterID: s.dirs.ClusterID}.LatestPoint(ctx)
	if err != nil {
		return nil, err
	}
	if point.MetadataEnd == 0 {
		return nil, errors.New("release 0.1.0 has taken the latest restore point, which does not show whether it is newer than the disks")
	}
	access := &quorumrecovery.RestorePoint{
		ID: point.ID, Time: point.UnchangedUntil, StoreEpoch: point.Incarnation,
		Position: metadata.Copy{Epoch: point.MetadataEpoch, EndOffset: point.MetadataEnd},
		ACLs:     point.Metadata.ACLs, Credentials: point.Metadata.Credentials, Revoked: point.Metadata.Revoked,
	}
	for _, resource := range point.Metadata.Configs {
		if resource.Type == metadata.ResourceBroker {
			access.Settings = resource.Values
		}
	}
	return access, nil
}

// admitsNode is quorumrecovery.Options.AdmitsNode.
func (s *Stopped) admitsNode(credential *metadata.UserScramCredentialRecord) bool {
	c := s.dirs.config
	for _, listener := range c.List(config.ControllerListenerNames) {
		if authn.AcceptsNode(credential, c, listener, c.String(config.SASLMechanismControllerProtocol)) {
			return true
		}
	}
	return authn.AcceptsNode(credential, c, c.InterBrokerListener(), c.String(config.SASLMechanismInterBrokerProtocol))
}

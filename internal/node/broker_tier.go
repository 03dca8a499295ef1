package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// OpenStore returns the store that remote.log.storage.url names. It sends no request. Unless the URL is a
// directory, stores must have its scheme.
func OpenStore(c *config.Broker, fsys vfs.FS, stores Stores) (tier.Store, error) {
	u, err := c.RemoteStorageURL()
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url %w", err)
	}
	if u.Scheme == "file" {
		return tier.NewDirectory(fsys, u.Path), nil
	}
	if err := stores.checkLinked(u.Scheme); err != nil {
		return nil, err
	}
	store, err := stores[u.Scheme](u, c)
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url: %w", err)
	}
	return store, nil
}

// openTier creates the tier manager if tiered storage is enabled. The caller registers closeTier.
func (b *brokerPart) openTier() error {
	if !b.config.Bool(config.RemoteLogStorageSystemEnable) {
		return nil
	}
	store := b.opts.Store
	if store == nil {
		var err error
		if store, err = OpenStore(b.config, b.fs, b.opts.Stores); err != nil {
			return err
		}
	}
	started := b.agreedTime()
	cacheIn := append(b.dirs.Online(), b.config.LogDirs()...)[0]
	b.tier = tier.New(tier.Options{
		Bucket:   tier.Bucket{Store: store, ClusterID: b.data.ClusterID},
		ReadOnly: b.config.Bool(config.RemoteLogStorageReadOnly),
		FS:       b.fs, Dir: filepath.Join(cacheIn, log.RemoteCacheDir),
		Interval:       b.config.Duration(config.RemoteLogManagerTaskIntervalMs),
		OrphanInterval: b.config.Duration(config.RemoteLogManagerOrphanCheckIntervalMs),
		Settings: func(image *metadata.Image) tier.Settings {
			return lifecycle.TierSettings(image, b.config, b.id)
		},
		// Partitions get their leaders before serveClients has looked whether the store has the backup of a lost cluster.
		Active: func() bool { return chans.IsClosed(b.serving) && b.sessionCurrent() },
		Now:    b.agreedTime, Logger: b.logger, Ledger: b.ledger,
		Identity: func() tier.Identity { return b.tierIdentity(started) },
	})
	return nil
}

// tierIdentity describes this process to the other writers of the store. The broker has registered.
func (b *brokerPart) tierIdentity(started time.Time) tier.Identity {
	host, _ := os.Hostname() // it only helps an operator
	if endpoints := b.advertised(); len(endpoints) > 0 {
		host = fmt.Sprintf("%s (%s:%d)", host, endpoints[0].Host, endpoints[0].Port)
	}
	id := tier.Identity{Writer: tier.Writer{
		Broker: b.id, Process: b.lifecycle.IncarnationID(), BrokerEpoch: b.lifecycle.Epoch(), Host: host,
		Started: started.UnixMilli(),
	}}
	id.FirstReplayedOffset = b.lifecycle.FirstReplayedOffset()
	for broker := range b.lifecycle.Image().Brokers().All() {
		id.Brokers = append(id.Brokers, broker)
	}
	if r := b.lifecycle.PreviousRegistration(); r != nil {
		id.Previous = &tier.Writer{Broker: r.BrokerID, Process: r.IncarnationID, BrokerEpoch: r.BrokerEpoch}
	}
	return id
}

// startRestorePoints lets the broker take part in restore points and check the backup, if it may write to a store.
func (b *brokerPart) startRestorePoints() {
	if b.tier == nil || b.config.Bool(config.RemoteLogStorageReadOnly) {
		return
	}
	peers := lifecycle.NewPeers(b.lifecycle, b.config.InterBrokerListener(), "restore-points")
	b.onStop(peers.Close)
	send := func(ctx context.Context, broker int32, step extension.PointStep) (extension.PointStepResult, error) {
		resp, err := peers.Do(ctx, broker, call.PointStep.Request(step), 0)
		if err != nil {
			return extension.PointStepResult{}, err
		}
		return call.PointStep.Result(resp)
	}
	b.points = restorepoint.New(restorepoint.Options{
		BrokerID: b.id, Replicas: b.replicas, Tier: b.tier, LinkPoint: b.mirrorPoints.Latest,
		Image: b.lifecycle.Image, CurrentImage: b.lifecycle.CurrentImage, Send: send,
		IntervalWithoutBackup: b.config.Duration(config.RemoteLogStorageSnapshotIntervalMs),
		Credentials:           b.config.Bool(config.RemoteLogStorageSnapshotCredentialsEnable),
		FirstCredentials:      b.firstCredentials(),
		Now:                   b.agreedTime, Logger: b.logger, Ledger: b.ledger,
	})
	b.runUntilStop(b.points.Run)
	b.runUntilStop(b.tier.CheckContents)
}

// closeTier stops all remote work. It must run before the replicas close.
func (b *brokerPart) closeTier() {
	if b.tier != nil {
		b.tier.Close()
	}
}

// sessionCurrent reports whether the broker has applied its own unfencing and has heard from the controller within
// broker.session.timeout.ms. Its roles are then current, or were a moment ago.
func (b *brokerPart) sessionCurrent() bool {
	if !b.running.Load() {
		return false
	}
	own, ok := b.lifecycle.Image().Broker(b.id)
	return ok && own.Epoch == b.lifecycle.Epoch() && !own.Fenced &&
		b.lifecycle.MetadataLag() < b.config.Duration(config.BrokerSessionTimeoutMs)
}

// firstCredentials returns the credentials of initial.scram.credentials, if a later start would give the same ones.
func (b *brokerPart) firstCredentials() (credentials []*metadata.UserScramCredentialRecord) {
	setting := b.config.String(config.InitialScramCredentials)
	if !strings.Contains(setting, "saltedpassword=") {
		return nil // a plain password gets a random salt each time
	}
	records, _ := authn.ParseScramCredentials(setting) // only the formatting of a disk needs them to be valid
	for _, record := range records {
		credentials = append(credentials, record.(*metadata.UserScramCredentialRecord))
	}
	return credentials
}

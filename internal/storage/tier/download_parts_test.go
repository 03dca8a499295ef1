package tier_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// backupAs returns a function that replaces the backup of another partition with the backup that topic t has now.
func (a *archive) backupAs(other kafka.TopicIDPartition) (put func()) {
	from, to := a.Bucket.Key(tiertest.Partition, ""), a.Bucket.Key(other, "")
	objects := map[string][]byte{}
	for _, key := range a.Objects(from) {
		objects[to+strings.TrimPrefix(key, from)] = a.ReadObject(key)
	}
	return func() {
		a.Must(a.Bucket.Store.Delete(a.T.Context(), a.Objects(to)))
		for key, data := range objects {
			a.Must(a.Bucket.Store.Put(a.T.Context(), key, tier.BodyOf(data)))
		}
	}
}

func TestAReplicaThatHasDownloadedAPartLeadsAfterThatPartHasExpired(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		source := kafka.TopicIDPartition{TopicID: tiertest.TopicID("source")}
		point := a.writePoints(1)[0]
		putIntact := a.backupAs(source)
		a.deleteAll()
		tiertest.Settle(backupRetention + 2*backupInterval)
		putExpired := a.backupAs(source)

		putIntact()
		a.Elect(-1)
		a.Restart(1, tiertest.Wipe)
		part := extension.RestoredPart{To: point.End, PointTime: point.timeMs, PointEnd: point.End, PointEpoch: point.LastEpoch}
		firstEpoch := a.Broker(1).Partition("t").Role().LeaderEpoch + 1
		a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Tier = tier.TopicConfig{Restore: metadata.RestoreSource{
				Topic: source.TopicID, LeaderEpoch: firstEpoch, Parts: []extension.RestoredPart{part},
			}}
		})
		a.Elect(1)
		tiertest.Settle(10 * time.Second)
		a.ExpectRecords(1, 0, "0-9:e0")

		putExpired()
		if _, err := a.Bucket.ManifestOfPart(t.Context(), source, part); !errors.Is(err, tier.ErrExpired) {
			t.Fatalf("got %v for the part, want ErrExpired", err)
		}
		a.Restart(1, nil)
		a.ElectUncleanly(1) // a replica that is known to be in sync would not look into the store
		tiertest.Settle(10 * time.Second)
		if r := report(a.Cluster, 1); r.Downloading {
			t.Fatalf("the replica still waits because of %q, want it to lead with the records that it has", r.Error)
		}
		a.ExpectRecords(1, 0, "0-9:e0")
	})
}

package tier_test

import (
	"errors"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/tier"
)

func TestRepairReplacesACorruptManifestWithoutSegmentObjects(t *testing.T) {
	t.Parallel()
	b := tier.Bucket{Store: tier.NewDirectory(vfs.OS(), t.TempDir()), ClusterID: "c"}
	p := kafka.TopicIDPartition{TopicID: kafka.UUID{1}}
	if err := b.Store.Put(t.Context(), b.Key(p, "manifest"), tier.BodyOf([]byte("x"))); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		dryRun bool
		want   error
	}{{true, tier.ErrCorrupt}, {false, nil}} {
		result, err := b.Repair(t.Context(), p, tier.RepairOptions{DryRun: step.dryRun, Progress: func(int64) {}})
		if len(result.GivenUp) > 0 || err != nil {
			t.Fatalf("the repair gave up %v, want nothing: %v", result.GivenUp, err)
		}
		if _, _, err := b.Manifest(t.Context(), p); !errors.Is(err, step.want) {
			t.Errorf("reading the manifest after a repair with dryRun=%t: %v, want %v", step.dryRun, err, step.want)
		}
	}
}

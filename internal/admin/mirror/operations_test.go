package mirror_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// A standby is the cluster under test, with a source that meets no faults.
type standby struct {
	*virtual.Trio
	source *virtual.Trio
}

// sweepStandby is virtual.Sweep with a source that has a topic and a group of the run's name.
func sweepStandby(t *testing.T, prepare func(s standby, name string) virtual.Operation) {
	var source *virtual.Trio
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		if source == nil || source.Network != c.Network {
			source = c.SecondCluster()
		}
		source.CreateTopic(name, 2)
		source.Commit(name, name, 1)
		return prepare(standby{c, source}, name)
	})
}

// link creates the link that mirrors the topic and the group of its name.
func (s standby) link(ctx context.Context, client *kgo.Client, name string) error {
	settings := extension.MirrorSettings{Bootstrap: s.source.Bootstrap(), Topics: name, Groups: name}
	_, err := mirror.Create(ctx, client, mirror.MirrorSpec{Name: name, MirrorSettings: settings})
	return err
}

const allValues = "0@0 0@1 1@0 1@1 2@0 2@1"

// follow creates the link, and waits until it has copied the records and the offsets.
func (s standby) follow(name string) {
	s.Must(s.link(s.T.Context(), s.Client, name))
	s.Eventually(func() error { return s.expectCopy(name) })
}

func (s standby) expectCopy(name string) error {
	offsets := s.Committed(name, name)
	return errors.Join(s.ExpectValues(name, allValues),
		harness.Expect(offsets == [3]int64{1, 1, 1}, "want the group at offset 1 in each partition, got %v", offsets))
}

// expectPromoted checks that the topic is complete and writable, and deletes its link.
func (s standby) expectPromoted(name string) error {
	if err := s.expectCopy(name); err != nil {
		return err
	}
	if err := s.NewClient().ProduceSync(s.T.Context(), &kgo.Record{Topic: name}).FirstErr(); err != nil {
		return fmt.Errorf("want the topic to be writable, got %w", err)
	}
	return mirror.Delete(s.T.Context(), s.Client, name)
}

func TestAPlannedPromotionLosesNothing(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		s.follow(name)
		options := mirror.PromoteOptions{Source: func([]string) (*kgo.Client, error) { return s.source.NewClient(), nil }}
		return virtual.Operation{
			// A planned promotion may give up, and then leaves the source writable.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.Promote(ctx, client, name, options)
				return err
			},
			Check: func() error { return s.expectPromoted(name) },
		}
	})
}

func TestAForcedPromotionGoesOnWhenABrokerCrashes(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		s.follow(name)
		s.Eventually(func() error {
			_, err := mirror.PlanForcedPromotion(s.T.Context(), s.Client, name, mirror.ForceOptions{})
			return err
		})
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.ForcePromotion(ctx, client, name, mirror.ForceOptions{})
				return err
			},
			Check: func() error { return s.expectPromoted(name) },
		}
	})
}

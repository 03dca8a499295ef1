package mirror_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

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

// sweepWithSecondCluster is virtual.Sweep with a second cluster, which meets no faults.
func sweepWithSecondCluster(t *testing.T, prepare func(c, second *virtual.Trio, name string) virtual.Operation) {
	var second *virtual.Trio
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		if second == nil || second.Network != c.Network {
			second = c.SecondCluster()
		}
		return prepare(c, second, name)
	})
}

// sweepStandby is virtual.Sweep with a source that has a topic and a group of the run's name.
func sweepStandby(t *testing.T, prepare func(s standby, name string) virtual.Operation) {
	sweepWithSecondCluster(t, func(c, source *virtual.Trio, name string) virtual.Operation {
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

func (s standby) connectSource([]string) (*kgo.Client, error) { return s.source.NewClient(), nil }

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

// expectState checks the state of a topic that a cluster mirrors with the link of the same name.
func expectState(c *virtual.Trio, name string, want extension.MirrorState) error {
	mirrors, err := mirror.Describe(c.T.Context(), c.Client, extension.MirrorQuery{Link: name})
	isInState := len(mirrors.Topics) == 1 && mirrors.Topics[0].State == want
	return errors.Join(err, harness.Expect(isInState, "want one topic that is %s, got %+v", want, mirrors.Topics))
}

// expectCopyOfNewRecord writes a third record to a partition in one cluster, and waits until the other cluster has it.
func expectCopyOfNewRecord(from, to *virtual.Trio, name string) error {
	if err := from.NewClient().ProduceSync(from.T.Context(), &kgo.Record{Topic: name, Value: []byte("new")}).FirstErr(); err != nil {
		return fmt.Errorf("want the topic to be writable, got %w", err)
	}
	return harness.PollFor(time.Minute, 100*time.Millisecond, func() error { return to.ExpectValues(name, allValues+" new") })
}

func TestACreatedLinkCopiesRecordsAndOffsets(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error { return s.link(ctx, client, name) },
			Check: func() error {
				s.Heal() // a topic with three replicas needs three brokers
				return harness.PollFor(time.Minute, 100*time.Millisecond, func() error { return s.expectCopy(name) })
			},
		}
	})
}

func TestALinkCanBePausedAndResumedDuringAFailover(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		s.follow(name)
		var whilePaused error
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				if _, err := mirror.Pause(ctx, client, name, nil); err != nil {
					return err
				}
				whilePaused = expectState(s.Trio, name, extension.MirrorPaused)
				_, err := mirror.Resume(ctx, client, name, nil, false)
				return err
			},
			Check: func() error { return errors.Join(whilePaused, expectCopyOfNewRecord(s.source, s.Trio, name)) },
		}
	})
}

func TestADemotedTopicFollowsItsSourceAgain(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		s.follow(name)
		options := mirror.PromoteOptions{Source: s.connectSource}
		_, err := mirror.Promote(s.T.Context(), s.Client, name, options)
		s.Must(err)
		return virtual.Operation{
			// A demotion must see every partition, so it gives up while one has no leader.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.Demote(ctx, client, name, options, false)
				return err
			},
			Check: func() error { return expectCopyOfNewRecord(s.source, s.Trio, name) },
		}
	})
}

// Here the cluster under test is the old source, and the second cluster has promoted its topic.
func TestAReversedTopicFollowsThePromotedTopic(t *testing.T) {
	sweepWithSecondCluster(t, func(old, promoted *virtual.Trio, name string) virtual.Operation {
		old.CreateTopic(name, 2)
		old.Commit(name, name, 1)
		s := standby{promoted, old}
		s.follow(name)
		_, err := mirror.Promote(old.T.Context(), promoted.Client, name, mirror.PromoteOptions{Source: s.connectSource})
		old.Must(err)
		link := mirror.MirrorSpec{Name: name, MirrorSettings: extension.MirrorSettings{Bootstrap: promoted.Bootstrap(), Topics: name}}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.Reverse(ctx, client, link)
				return err
			},
			Check: func() error { return expectCopyOfNewRecord(promoted, old, name) },
		}
	})
}

// A switchover moves the whole cluster, so all runs use the same link, and each begins by switching back.
func TestASwitchoverLosesNothingOrCanBeRepeated(t *testing.T) {
	const name = "orders"
	var current standby
	sweepWithSecondCluster(t, func(c, source *virtual.Trio, _ string) virtual.Operation {
		if current.Trio != c {
			current = standby{c, source}
			source.CreateTopic(name, 2)
			source.Commit(name, name, 1)
			current.follow(name)
		} else {
			back := mirror.SwitchoverOptions{Source: standby{source, c}.connectSource}
			_, err := mirror.SwitchOver(c.T.Context(), source.Client, name+"-reverse", back)
			c.Must(err)
		}
		return virtual.Operation{
			// Like a planned promotion, a switchover may give up.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.SwitchOver(ctx, client, name, mirror.SwitchoverOptions{Source: current.connectSource})
				return err
			},
			Check: func() error {
				return errors.Join(current.expectCopy(name), expectState(c, name, extension.MirrorPromoted))
			},
		}
	})
}

func TestAPlannedPromotionLosesNothing(t *testing.T) {
	sweepStandby(t, func(s standby, name string) virtual.Operation {
		s.follow(name)
		return virtual.Operation{
			// A planned promotion may give up, and then leaves the source writable.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := mirror.Promote(ctx, client, name, mirror.PromoteOptions{Source: s.connectSource})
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

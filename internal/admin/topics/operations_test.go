package topics_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// expectPartitions checks that every running broker shows so many partitions of a topic. 0 stands for no topic.
func expectPartitions(c *virtual.Trio, name string, want int) error {
	return c.OnEveryBroker(func(broker kmsg.Requestor) error {
		metadata, err := admin.RequestMetadata(c.T.Context(), broker, name)
		if err != nil {
			return err
		}
		got := len(metadata.Topics[0].Partitions)
		return harness.Expect(got == want, "want %d partitions, got %d", want, got)
	})
}

func TestACreatedTopicIsReportedAsCreatedAndKnownToEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		definition := topics.Definition{Partitions: 2, ReplicationFactor: 3, Settings: map[string]*string{"retention.ms": new("5000")}}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				results, err := topics.Create(ctx, client, definition, name)
				return cmp.Or(err, results[name].Err)
			},
			Check: func() error {
				again, err := topics.Create(c.T.Context(), c.Client, definition, name)
				isRejected := err == nil && admin.IsTopicExists(again[name].Err)
				return errors.Join(expectPartitions(c, name, 2),
					harness.Expect(isRejected, "want a second creation to be rejected, got %v and %v", err, again[name].Err))
			},
		}
	})
}

func TestAddedPartitionsAreKnownToEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 0)
		return virtual.Operation{
			Run:   func(ctx context.Context, client *kgo.Client) error { return topics.AddPartitions(ctx, client, 4, name) },
			Check: func() error { return expectPartitions(c, name, 4) },
		}
	})
}

func TestTheVerdictOfADeletionRestsOnNoStaleBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 1)
		var deletion topics.Deletion
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				deletions, err := topics.Delete(ctx, client, name)
				if err != nil {
					return err
				}
				deletion = deletions[0]
				return deletion.Err
			},
			Check: func() error {
				isRestorable := deletion.Confirmed && deletion.RestorableUntil > time.Now().UnixMilli()
				return errors.Join(expectPartitions(c, name, 0),
					harness.Expect(isRestorable, "want the verdict that the topic can be undeleted, got %+v", deletion))
			},
		}
	})
}

func TestARepeatedDeletionSparesATopicThatWasCreatedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t)
		c.CreateTopic("orders", 0)
		// Broker 1 is the first bootstrap server, so the command below still sees the first topic, as a repetition would.
		c.LagMetadata(1, time.Second)
		broker2 := c.Client.SeedBrokers()[1]
		deletion := &kmsg.DeleteTopicsRequest{TimeoutMillis: 5000, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("orders")}}}
		_, err := deletion.RequestWith(t.Context(), broker2)
		c.Must(err)
		creation := &kmsg.CreateTopicsRequest{
			TimeoutMillis: 5000, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "orders", NumPartitions: 2, ReplicationFactor: 3}},
		}
		_, err = creation.RequestWith(t.Context(), broker2)
		c.Must(err)

		_, err = topics.Delete(t.Context(), c.Client, "orders")
		c.Must(err)
		c.Eventually(func() error { return expectPartitions(c, "orders", 2) }) // broker 1 still lags
	})
}

func TestAnUndeletedTopicHasAllItsRecords(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 2)
		_, err := topics.Delete(c.T.Context(), c.Client, name)
		c.Must(err)
		var unrestored []topics.UnrestoredPartition
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				list, err := topics.ListDeleted(ctx, client, name)
				if err != nil || len(list.Topics) != 1 {
					return fmt.Errorf("want one deleted topic, got %v and the error %v", list.Topics, err)
				}
				if _, err := topics.UndeleteInPlace(ctx, client, list.Topics[0]); err != nil {
					return err
				}
				unrestored = topics.AwaitUndeleted(ctx, client, list.Topics[0], 10*time.Second)
				return nil
			},
			Check: func() error {
				// An election waits for a broker that has crashed before it reported its copy, which may be the longest.
				// And the first leader is the only in-sync replica until the others have compared their logs.
				if slices.ContainsFunc(c.IDs, func(id int) bool { return !c.IsRunning(id) }) {
					c.Heal()
					unrestored = nil
				}
				return errors.Join(c.ExpectValues(name, "0@0 0@1 1@0 1@1 2@0 2@1"),
					harness.Expect(len(unrestored) == 0, "want no unrestored partition, got %v", unrestored))
			},
		}
	})
}

func TestAChangedSettingIsKnownToEveryBroker(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 0)
		changes := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.ms", Value: new("5000")}}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return topics.AlterConfigs(ctx, client, topics.ConfigTarget{Topic: name}, changes, false)
			},
			Check: func() error {
				return c.OnEveryBroker(func(broker kmsg.Requestor) error {
					shown, err := admin.RequestConfigs(c.T.Context(), broker, kmsg.ConfigResourceTypeTopic, name, "retention.ms")
					if err != nil {
						return err
					}
					value := shown.Configs[0].MaybeValue()
					return harness.Expect(value == "5000", "want retention.ms=5000, got %s", value)
				})
			},
		}
	})
}

func TestATrimDeletesExactlyThePlannedRecords(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 2)
		c.Commit(name, name, 0)
		var trim *topics.Trim
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				selection := admin.Selection{Topic: name, Partitions: []int32{0, 1}}
				trim, err = topics.PlanTrim(ctx, client, selection, admin.Position{Kind: admin.FromOffset, Value: 1})
				if err != nil {
					return err
				}
				return trim.Execute(ctx, client)
			},
			Check: func() error {
				warnsOfGroup := len(trim.Groups) == 1 && trim.Groups[0].Records == 2
				return errors.Join(c.ExpectValues(name, "0@1 1@1 2@0 2@1"),
					harness.Expect(warnsOfGroup, "want a warning that the group loses 2 records, got %+v", trim))
			},
		}
	})
}

func TestDescribeIsCompleteOrSaysWhatItLacks(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 2)
		var view topics.Topic
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				view, err = topics.Describe(ctx, client, name)
				return err
			},
			Check: func() error {
				isWrong := func(p topics.Partition) bool {
					isSaidToBeUnknown := p.HighWatermark == -1 && len(view.Missing) > 0
					return p.HighWatermark != 2 && !isSaidToBeUnknown
				}
				return harness.Expect(len(view.Partitions) == 3 && !slices.ContainsFunc(view.Partitions, isWrong),
					"want 3 partitions that end at offset 2, got %+v", view)
			},
		}
	})
}

func TestAPurgedTopicCanNoLongerBeUndeleted(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 1)
		_, err := topics.Delete(c.T.Context(), c.Client, name)
		c.Must(err)
		list, err := topics.ListDeleted(c.T.Context(), c.Client, name)
		c.Must(err)
		deleted := list.Topics[0]
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return topics.PurgeDeleted(ctx, client, name, deleted.TopicID)
			},
			Check: func() error {
				return c.OnEveryBroker(func(broker kmsg.Requestor) error {
					restorable, err := topics.RestorableUntil(c.T.Context(), broker)
					until := restorable[deleted.TopicID]
					return errors.Join(err, harness.Expect(until <= time.Now().UnixMilli(), "want no grace period, got one until %d", until))
				})
			},
		}
	})
}

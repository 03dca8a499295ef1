package mirror_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// This file tests a standby together with the other ways to get records back.

const east, orders, bulk = "east", "orders", "bulk"

var backupSettings = []string{
	"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=300000",
}

// withPair runs a test with two clusters that have a backup each. The link east has copied the topics orders and bulk.
func withPair(t *testing.T, test func(s standby)) {
	synctest.Test(t, func(t *testing.T) {
		source := virtual.NewTrio(t, backupSettings...)
		s := standby{source.SecondCluster(backupSettings...), source}
		source.CreateTopic(orders, 2)
		source.CreateTopic(bulk, 2)
		_, err := mirror.Create(t.Context(), s.Client, linkTo(source, east))
		s.Must(err)
		s.awaitPoint()
		test(s)
	})
}

func (s standby) status() mirror.Mirrors {
	mirrors, err := mirror.Describe(s.T.Context(), s.Client, extension.MirrorQuery{Link: east})
	s.Must(err)
	return mirrors
}

// awaitPoint waits until the link has a restore point with everything that the source has now.
func (s standby) awaitPoint() {
	s.T.Helper()
	now := time.Now().UnixMilli()
	s.Eventually(func() error {
		point := s.status().Links[0].Point
		return harness.Expect(point != nil && point.Time > now && len(point.Lacks) == 0,
			"the restore point is %+v, want one with all topics from after %d", point, now)
	})
}

// awaitValues waits until the standby follows a topic, and has these values in it.
func (s standby) awaitValues(topic, want string) {
	s.T.Helper()
	s.Eventually(func() error {
		mirrored := s.status().Topics
		follows := func(t mirror.MirroredTopic) bool { return t.Topic == topic && t.State == extension.MirrorFollowing }
		if !slices.ContainsFunc(mirrored, follows) {
			return fmt.Errorf("want %s to follow its source, got %+v", topic, mirrored)
		}
		return s.ExpectValues(topic, want)
	})
}

// pass lets virtual time go by.
func pass(d time.Duration) { <-time.After(d) }

func write(c *virtual.Trio, topic, value string) {
	c.T.Helper()
	client := c.NewClient(kgo.DisableIdempotentWrite())
	defer client.Close()
	c.Must(client.ProduceSync(c.T.Context(), &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr())
}

func (s standby) pause(topic string) {
	_, err := mirror.Pause(s.T.Context(), s.Client, east, []string{topic})
	s.Must(err)
}

func (s standby) loseSource() {
	for _, id := range s.source.IDs {
		s.source.Kill(id)
	}
}

func takePoint(c *virtual.Trio, name string) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Minute)
	defer cancel()
	_, err := backup.CreateRestorePoint(ctx, c.Client, name, nil)
	c.Must(err)
}

func restoreFromBackup(c *virtual.Trio, options restore.Options) *restore.Restore {
	c.T.Helper()
	bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(c.IDs[0]).ClusterID()}
	options.Progress = func(string, int, int) {}
	planned, err := restore.Plan(c.T.Context(), c.Client, bucket, options)
	c.Must(err)
	c.Must(planned.Run(c.T.Context()))
	return planned
}

func TestRestorePointsCompleteWhileABrokerIsFarAway(t *testing.T) {
	withPair(t, func(s standby) {
		s.Network.Delay(3, 40*time.Millisecond)
		pass(time.Second)
		write(s.source, orders, "late")
		s.awaitPoint()
		takePoint(s.source, "far")
		s.loseSource()
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
		s.Must(errors.Join(err, s.ExpectValues(orders, allValues+" late")))
	})
}

// declare stores the entries of applications, as `stele apply` does.
func declare(c *virtual.Trio, all ...extension.Application) {
	for _, a := range all {
		_, err := c.Admin.AlterBrokerConfigs(c.T.Context(), []kadm.AlterConfig{{Name: "application." + a.Name, Value: new(a.StoredValue())}})
		c.Must(err)
	}
}

// bulkFallsBehind lets the standby get an order, but not the bulk record before it. The source is lost ten seconds later.
func (s standby) bulkFallsBehind() {
	s.awaitPoint()
	s.pause(bulk)
	write(s.source, bulk, "lost")
	write(s.source, orders, "late")
	s.source.Commit("shop", orders, 2)
	pass(10 * time.Second)
	s.loseSource()
}

var (
	shop   = extension.Application{Name: "shop", Reads: []string{orders}, Writes: []string{orders}, Groups: []string{"shop"}}
	loader = extension.Application{Name: "loader", Writes: []string{bulk}, Groups: []string{"loader"}}
)

func TestATopicDoesNotGoBackWithAnUnrelatedTopicThatLags(t *testing.T) {
	withPair(t, func(s standby) {
		declare(s.source, shop, loader)
		s.bulkFallsBehind()
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
		s.Must(errors.Join(err, s.ExpectValues(orders, allValues+" late"), s.ExpectValues(bulk, allValues)))
		if got := s.Committed("shop", orders); got != [3]int64{2, 2, 2} {
			s.T.Errorf("the group is at %v, want offset 2 in each partition", got)
		}
	})
}

func TestAForcedPromotionAsksBeforeItDiscardsMuchOfATiedTopic(t *testing.T) {
	for tie, prepare := range map[string]func(*virtual.Trio){
		"nothing is declared": func(*virtual.Trio) {},
		"an application": func(c *virtual.Trio) {
			declare(c, shop, loader, extension.Application{Name: "billing", Reads: []string{bulk}, Writes: []string{orders}})
		},
		"a declared group": func(c *virtual.Trio) {
			declare(c, shop, loader)
			c.Commit("loader", orders, 1)
		},
		"a group's dead letters": func(c *virtual.Trio) {
			declare(c, shop, loader)
			_, err := c.Admin.AlterTopicConfigs(c.T.Context(), []kadm.AlterConfig{{Name: "errors.deadletterqueue.group.enable", Value: new("true")}}, bulk)
			c.Must(err)
			c.Commit("shop", orders, 1)
			deadLetters := []kadm.AlterConfig{{Name: "errors.deadletterqueue.topic.name", Value: new(bulk)}}
			c.Must(topics.AlterConfigs(c.T.Context(), c.Client, topics.ConfigTarget{Group: "shop"}, deadLetters, false))
		},
		"an undeclared group": func(c *virtual.Trio) {
			declare(c, shop, loader)
			c.Commit("stranger", bulk, 1)
		},
		"an undeclared transactional ID": func(c *virtual.Trio) {
			declare(c, shop, loader)
			_, _, err := c.NewClient(kgo.TransactionalID("stranger")).ProducerID(c.T.Context())
			c.Must(err)
		},
	} {
		t.Run(tie, func(t *testing.T) {
			withPair(t, func(s standby) {
				prepare(s.source)
				s.bulkFallsBehind()
				_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
				if err == nil {
					s.T.Fatal("the promotion has succeeded, want it to ask for a choice")
				}
				harness.Contains(s.T, err.Error(), "--exact to go back to that point and discard up to 1 record (1 of orders)")
				s.awaitValues(orders, allValues+" late")
			})
		})
	}
}

func TestACompletePointOfAStandbysBackupIsAStateOfItsSource(t *testing.T) {
	withPair(t, func(s standby) {
		s.source.Commit("shop", orders, 1)
		s.awaitPoint()
		s.bulkFallsBehind()
		takePoint(s.Trio, "behind")
		s.LoseAllDisks()
		restored := restoreFromBackup(s.Trio, restore.Options{Point: "behind"})
		s.Must(errors.Join(s.ExpectValues(orders, allValues), s.ExpectValues(bulk, allValues)))
		if got := s.Committed("shop", orders); got != [3]int64{1, 1, 1} || !restored.Exact {
			s.T.Errorf("the group is at %v, and the restore is exact: %t; want offset 1, and true", got, restored.Exact)
		}
	})
}

func TestAStandbysBackupIsNotCompleteWhileItsLinksPointIsOld(t *testing.T) {
	withPair(t, func(s standby) {
		s.bulkFallsBehind()
		pass(6 * time.Minute)
		ctx, cancel := context.WithTimeout(s.T.Context(), time.Minute)
		defer cancel()
		if _, err := backup.CreateRestorePoint(ctx, s.Client, "old", nil); err == nil {
			s.T.Error("the point is complete, want it incomplete: a restore would drop a record that was mirrored six minutes ago")
		}
	})
}

func TestAReplacedMirrorIsKeptIfItCouldNotBeUndeleted(t *testing.T) {
	withPair(t, func(s standby) {
		_, err := s.Admin.AlterBrokerConfigs(s.T.Context(), []kadm.AlterConfig{{Name: "log.discarded.retention.ms", Value: new("0")}})
		s.Must(err)
		takePoint(s.source, "before")
		write(s.source, orders, "late")
		s.awaitValues(orders, allValues+" late")
		restoreFromBackup(s.source, restore.Options{Topics: []string{orders}, Replace: true, Point: "before"})
		pass(time.Minute)
		s.Must(s.ExpectValues(orders, allValues+" late"))
		_, err = mirror.Follow(s.T.Context(), s.Client, linkTo(s.source, east), mirror.PromoteOptions{}, false)
		s.Must(err)
		s.awaitValues(orders, allValues)
	})
}

func TestDiscardedRecordsAreSentAfterRetentionHasDeletedTheirEpoch(t *testing.T) {
	withPair(t, func(s standby) {
		s.bulkFallsBehind()
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{Exact: true})
		s.Must(err)
		write(s.Trio, orders, "new")
		ends, err := s.Admin.ListEndOffsets(s.T.Context(), orders)
		s.Must(err)
		_, err = s.Admin.DeleteRecords(s.T.Context(), ends.Offsets())
		s.Must(err)
		s.sendDiscarded(s.Trio)
		s.Must(s.ExpectValues(orders, "late"))
	})
}

// startBank makes 20 transfers a second at the source, until stop is called. Each is a transaction with a record in the compacted
// topic balances, and in each partition of orders.
func (s standby) startBank() (stop func()) {
	s.source.CreateTopic("balances", 0, "cleanup.policy=compact")
	s.awaitPoint()
	producer := s.source.NewClient(kgo.TransactionalID("bank"))
	ctx := s.T.Context()
	var isStopped atomic.Bool
	var bank sync.WaitGroup
	bank.Go(func() {
		for i := 0; !isStopped.Load() && !s.T.Failed(); i++ {
			transfer := []*kgo.Record{{Topic: "balances", Key: fmt.Append(nil, i), Value: []byte("t")}}
			for partition := range int32(3) {
				transfer = append(transfer, &kgo.Record{Topic: orders, Partition: partition, Value: []byte("t")})
			}
			err := errors.Join(producer.BeginTransaction(), producer.ProduceSync(ctx, transfer...).FirstErr(),
				producer.EndTransaction(ctx, kgo.TryCommit))
			if err != nil {
				s.T.Errorf("transfer %d: %v, want no error", i, err)
			}
			pass(50 * time.Millisecond)
		}
	})
	return func() {
		isStopped.Store(true)
		bank.Wait()
	}
}

// expectWholeTransfers checks that the standby has at least so many transfers, and no part of another transfer.
func (s standby) expectWholeTransfers(atLeast int) {
	s.T.Helper()
	for transfers := atLeast; transfers < atLeast+100; transfers++ {
		if s.ExpectValues("balances", strings.TrimSpace(strings.Repeat("t ", transfers))) == nil {
			s.Must(s.ExpectValues(orders, allValues+strings.Repeat(" t", 3*transfers)))
			return
		}
	}
	s.T.Errorf("want at least %d transfers: %v", atLeast, s.ExpectValues("balances", ""))
}

func TestTopicsThatGoOnWithoutALaggingTopicHaveWholeTransactions(t *testing.T) {
	withPair(t, func(s standby) {
		declare(s.source, loader, extension.Application{Name: "bank", Writes: []string{orders, "balances"}, TransactionalIDs: []string{"bank"}})
		defer s.startBank()()
		s.pause(bulk)
		write(s.source, bulk, "lost")
		pass(10 * time.Second)
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
		s.Must(err)
		s.expectWholeTransfers(110)
	})
}

func TestAStandbysBackupHasWholeTransactions(t *testing.T) {
	withPair(t, func(s standby) {
		stop := s.startBank()
		pass(2 * time.Second)
		for _, id := range s.IDs {
			s.Network.Hold(2, id, 3*time.Second) // the partitions of one broker fall behind
		}
		pass(time.Second)
		takePoint(s.Trio, "busy")
		stop()
		s.LoseAllDisks()
		restoreFromBackup(s.Trio, restore.Options{Point: "busy"})
		s.expectWholeTransfers(1)
	})
}

func TestTheStandbyFollowsARestoreAndItsUndo(t *testing.T) {
	withPair(t, func(s standby) {
		s.source.Commit("shop", orders, 1)
		takePoint(s.source, "good")
		write(s.source, orders, "wrong")
		s.source.Commit("shop", orders, 2)
		s.awaitPoint()
		undo := restoreFromBackup(s.source, restore.Options{Point: "good", Topics: []string{orders}, Replace: true}).UndoPoint
		s.awaitValues(orders, allValues)
		s.Eventually(func() error {
			got := s.Committed("shop", orders)
			return harness.Expect(got == [3]int64{1, 1, 1}, "the group is at %v, want offset 1 in each partition", got)
		})

		restoreFromBackup(s.source, restore.Options{Point: undo, Topics: []string{orders}, Replace: true})
		s.awaitValues(orders, allValues+" wrong")
		s.awaitPoint()
		s.loseSource()
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
		s.Must(errors.Join(err, s.ExpectValues(orders, allValues+" wrong")))
	})
}

func deleteTopic(c *virtual.Trio, name string) (deleted topics.DeletedTopic) {
	_, err := c.Admin.DeleteTopic(c.T.Context(), name)
	c.Must(err)
	pass(20 * time.Second) // the standby learns of the deletion
	list, err := topics.ListDeleted(c.T.Context(), c.Client, name)
	c.Must(err)
	return list.Topics[len(list.Topics)-1]
}

func TestTheStandbyFollowsAnUndelete(t *testing.T) {
	withPair(t, func(s standby) {
		undelete := func(deleted topics.DeletedTopic, name string) {
			s.Must(topics.Undelete(s.T.Context(), s.source.Client, deleted, name))
		}
		undelete(deleteTopic(s.source, orders), "")
		write(s.source, orders, "a")
		s.awaitValues(orders, allValues+" a")

		undelete(deleteTopic(s.source, orders), "renamed")
		write(s.source, "renamed", "b")
		s.awaitValues("renamed", allValues+" a b")

		takePoint(s.source, "good")
		write(s.source, bulk, "c")
		restoreFromBackup(s.source, restore.Options{Point: "good", Topics: []string{bulk}, Replace: true})
		s.awaitValues(bulk, allValues)
		deleteTopic(s.source, bulk)
		replaced, err := topics.ListDeleted(s.T.Context(), s.source.Client, bulk)
		s.Must(err)
		undelete(replaced.Topics[0], "")
		s.awaitValues(bulk, allValues+" c")
	})
}

func TestTheStandbyKeepsATopicThatWasOnlyCreatedAgainUntilItIsToldToFollow(t *testing.T) {
	withPair(t, func(s standby) {
		deleteTopic(s.source, orders)
		s.source.CreateTopic(orders, 1)
		pass(time.Minute)
		s.Must(s.ExpectValues(orders, allValues))
		_, err := mirror.Follow(s.T.Context(), s.Client, linkTo(s.source, east), mirror.PromoteOptions{}, false)
		s.Must(err)
		s.awaitValues(orders, "0@0 1@0 2@0")
	})
}

// sendDiscarded runs `stele redrive orders --discarded` twice, which must send nothing twice.
func (s standby) sendDiscarded(keeper *virtual.Trio) {
	for range 2 {
		options := redrive.Options{Keeper: keeper.Client, Search: search.Options{Now: time.Now()}}
		job, err := redrive.Plan(s.T.Context(), s.Client, redrive.Request{Topic: orders, Discarded: true}, options)
		s.Must(err)
		report, err := job.Run(s.T.Context())
		s.Must(errors.Join(err, harness.Expect(report.Finished, "want the redrive to finish, got %+v", report)))
	}
}

func TestTheRecordsThatEitherClusterDiscardsCanBeSentAgainOnce(t *testing.T) {
	withPair(t, func(s standby) {
		s.pause(bulk)
		write(s.source, bulk, "lost")
		producer := s.source.NewClient(kgo.TransactionalID("shop"))
		for value, outcome := range map[string]kgo.TransactionEndTry{"aborted": kgo.TryAbort, "committed": kgo.TryCommit} {
			s.Must(producer.BeginTransaction())
			s.Must(producer.ProduceSync(s.T.Context(), &kgo.Record{Topic: orders, Value: []byte(value)}).FirstErr())
			s.Must(producer.EndTransaction(s.T.Context(), outcome))
		}
		pass(10 * time.Second)
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{Exact: true})
		s.Must(errors.Join(err, s.ExpectValues(orders, allValues)))
		s.sendDiscarded(s.Trio)
		s.Must(s.ExpectValues(orders, allValues+" committed"))

		write(s.source, orders, "stray")
		_, err = mirror.Follow(s.T.Context(), s.source.Client, linkTo(s.Trio, "west"), mirror.PromoteOptions{}, false)
		s.Must(err)
		pass(20 * time.Second)
		s.sendDiscarded(s.source)
		s.Must(s.ExpectValues(orders, allValues+" committed stray"))
	})
}

func linkTo(source *virtual.Trio, name string) mirror.MirrorSpec {
	return mirror.MirrorSpec{Name: name, MirrorSettings: extension.MirrorSettings{Bootstrap: source.Bootstrap()}}
}

func TestAPrimaryThatWasRebuiltEmptyIsNoticedAndGetsItsTopicsBack(t *testing.T) {
	withPair(t, func(s standby) {
		s.loseSource()
		_, err := mirror.ForcePromotion(s.T.Context(), s.Client, east, mirror.ForceOptions{})
		s.Must(err)
		s.source.Bucket = vfs.NewMem()
		s.source.LoseAllDisks()
		s.Eventually(func() error {
			sync := s.status().Links[0].Sync
			return harness.Expect(sync != nil && sync.PromotedAndGone == 2, "got %+v, want two topics that the source lacks", sync)
		})
		_, err = mirror.Follow(s.T.Context(), s.source.Client, linkTo(s.Trio, "west"), mirror.PromoteOptions{}, false)
		s.Must(err)
		s.Eventually(func() error { return s.source.ExpectValues(orders, allValues) })
	})
}

func TestALinkDoesNotTakeItsSourcesGroupsForCompleteWhileTheirCoordinatorsMove(t *testing.T) {
	withPair(t, func(s standby) {
		// The link notices the move by itself if it already has a copy of a group. This group has no offsets to copy.
		s.source.Commit("billing", orders, -1)
		s.awaitPoint()
		runner := s.Client.Broker(int(s.status().Links[0].Broker))
		s.source.MoveToLaggingBroker(kafka.GroupTopic)
		source, err := call.ProbeMirror.Send(s.T.Context(), runner, extension.MirrorProbe{Link: east, Sync: true})
		if err != nil || !strings.Contains(source.OffsetsPending, "some groups are unknown") {
			s.T.Errorf("got %q and the error %v, want unknown groups, which delay a promotion", source.OffsetsPending, err)
		}
	})
}

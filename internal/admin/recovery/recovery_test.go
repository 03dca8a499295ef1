package recovery_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/recovery"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// sites is a primary with a backup and a standby, which both have the topics orders and other.
type sites struct {
	*virtual.Trio
	standby *virtual.Trio
	places  recovery.Places
}

func withSites(t *testing.T, test func(s *sites)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t, "remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket",
			"remote.log.backup.interval.ms=300000")
		s := &sites{Trio: c, standby: c.SecondCluster()}
		bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
		s.places = recovery.Places{Cluster: c.Client, Standby: s.standby.Client, Bucket: &bucket}
		c.CreateTopic("orders", 1)
		c.CreateTopic("other", 1)
		s.takePoint("first")
		link := mirror.MirrorSpec{Name: "east", MirrorSettings: extension.MirrorSettings{Bootstrap: c.Bootstrap()}}
		_, err := mirror.Create(t.Context(), s.standby.Client, link)
		c.Must(err)
		c.Eventually(func() error { return s.standby.ExpectValues("orders", "0@0 1@0 2@0") })
		<-time.After(5 * time.Second) // the link's restore point is now later than the backup's
		test(s)
	})
}

func (s *sites) takePoint(name string) {
	_, err := backup.CreateRestorePoint(s.T.Context(), s.Client, name, nil)
	s.Must(err)
}

// expect waits until the report has a loss whose summary has a text, and whose ways are in this order. Each way is given as its source
// and a part of its command, such as "disks undelete".
func (s *sites) expect(topic, summary string, ways ...string) {
	s.T.Helper()
	s.Eventually(func() error {
		report := recovery.Find(s.T.Context(), s.places, topic)
		for _, loss := range report.Losses {
			matches := strings.Contains(loss.Summary, summary) && len(loss.Ways) == len(ways)
			for i := 0; matches && i < len(ways); i++ {
				source, part, _ := strings.Cut(ways[i], " ")
				way := loss.Ways[i]
				matches = string(way.Source) == source && strings.Contains(way.Command, part) && way.AtStandby == (source == "standby")
			}
			if matches {
				return nil
			}
		}
		return fmt.Errorf("got %+v, want %q with the ways %q", report, summary, ways)
	})
}

func (s *sites) killPrimary() {
	for _, id := range s.IDs {
		s.Kill(id)
	}
	s.places.Cluster = nil
}

func TestADeletedTopicComesBackFromTheDisksAndThenFromTheOtherPlaces(t *testing.T) {
	withSites(t, func(s *sites) {
		if report := recovery.Find(s.T.Context(), s.places, ""); len(report.Losses)+len(report.Missing) > 0 {
			s.T.Errorf("got %+v, want nothing to be lost in a healthy cluster", report)
		}
		_, err := topics.Delete(s.T.Context(), s.Client, "orders")
		s.Must(err)
		s.expect("", "orders was deleted", "disks undelete orders", "standby --force --topic orders", "backup restore orders")
		deleted, err := topics.ListDeleted(s.T.Context(), s.Client, "orders")
		s.Must(err)
		s.Must(topics.PurgeDeleted(s.T.Context(), s.Client, "orders", deleted.Topics[0].TopicID))
		s.expect("orders", "orders was deleted", "standby --force --topic orders", "backup restore orders")
		s.expect("unknown", "has no topic unknown")
	})
}

func TestAfterTheLossOfThePrimaryTheStandbyComesBeforeAnOlderBackup(t *testing.T) {
	withSites(t, func(s *sites) {
		s.killPrimary()
		s.expect("", "does not respond", "disks doctor", "disks quorum recover", "standby promote east --force", "backup restore --all")

		s.LoseAllDisks()
		s.places.Cluster = s.Client
		<-time.After(20 * time.Second) // the link meets the empty cluster
		s.expect("", "applications wait", "standby promote east --force", "backup restore --all")
	})
}

func TestTheBackupComesBeforeAStandbyThatHasFallenBehind(t *testing.T) {
	withSites(t, func(s *sites) {
		for _, id := range s.standby.IDs {
			s.standby.Kill(id)
		}
		<-time.After(10 * time.Second)
		s.takePoint("second")
		s.killPrimary()
		s.standby.Heal()
		s.Eventually(func() error {
			ways := recovery.Find(s.T.Context(), s.places, "").Losses[0].Ways
			isInOrder := len(ways) > 3 && ways[2].Source == recovery.Backup && ways[3].Source == recovery.Standby
			return harness.Expect(isInOrder, "got %+v, want the backup before the standby", ways)
		})
	})
}

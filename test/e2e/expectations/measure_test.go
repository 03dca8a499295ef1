package expectations

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/apply"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/tier"
)

// measure is the lag of a group in records, and its delay in whole minutes.
type measure struct {
	lag     int64
	minutes int
}

func (m *measure) add(lag int64, delay time.Duration) {
	m.lag += lag
	m.minutes = max(m.minutes, int(delay.Round(time.Minute).Minutes()))
}

// measures returns what each source says about the group billing.
func (c *cluster) measures() map[string]*measure {
	ctx := c.T.Context()
	all := map[string]*measure{"metrics": {}, "group lag": {}, "group describe": {}, "group explain": {}, "status": {}}

	lags, missing, err := groups.Lags(ctx, c.Client, admin.RequestTimeout, "billing")
	c.Must(errors.Join(missing, err))
	all["group lag"].add(lags[0].Lag, lags[0].LagTime.OrZero())

	described, err := groups.Describe(ctx, c.Client, "billing")
	c.Must(err)
	for _, p := range described.Offsets {
		all["group describe"].add(p.Lag, p.LagTime.OrZero())
	}

	collected, err := snapshot.NewGroupCollector(c.Client, "billing", time.Hour).Collect(ctx)
	c.Must(err)
	for _, p := range collected.Diagnose().Partitions {
		all["group explain"].add(p.Lag, p.LagTime.OrZero())
	}

	status := c.doctor().Applications[0]
	all["status"].add(status.Lag, status.Delay.OrZero())

	series := regexp.MustCompile(`(?m)^stele_group_lag_(records|seconds)\{group="billing".*\} (\S+)$`)
	for _, match := range series.FindAllStringSubmatch(c.metrics(), -1) {
		value, err := strconv.ParseFloat(match[2], 64)
		c.Must(err)
		if match[1] == "records" {
			all["metrics"].add(int64(value), 0)
		} else {
			all["metrics"].add(0, time.Duration(value)*time.Second)
		}
	}
	return all
}

// metrics returns the metrics of all nodes.
func (c *cluster) metrics() string {
	transport := &http.Transport{DialContext: c.Network.Attach(0).Dial}
	defer transport.CloseIdleConnections()
	var text strings.Builder
	for _, id := range c.IDs {
		resp, err := (&http.Client{Transport: transport}).Get(fmt.Sprintf("http://n%d:8080/metrics", id))
		c.Must(err)
		_, err = io.Copy(&text, resp.Body)
		c.Must(errors.Join(err, resp.Body.Close()))
	}
	return text.String()
}

// transact writes so many records to the first partition of orders, in a transaction.
func (c *cluster) transact(count int, commit bool) {
	ctx, id := c.T.Context(), "shop"
	var producer *kmsg.InitProducerIDResponse
	c.Eventually(func() (err error) {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID, req.TransactionTimeoutMillis = &id, 60_000
		if producer, err = req.RequestWith(ctx, c.Client); err != nil {
			return err
		}
		return kerr.ErrorForCode(producer.ErrorCode)
	})
	batch := record.NewBuilder(record.BuilderOptions{
		Producer: &record.Producer{ID: producer.ProducerID, Epoch: producer.ProducerEpoch}, Transactional: true,
	})
	for range count {
		c.Must(batch.Append(time.Now().UnixMilli(), nil, []byte("v"), nil))
	}
	topic, _ := c.Node(1).Image().Topic("orders")
	partition, _ := c.Node(1).Image().Partition("orders", 0)
	produce := kmsg.NewPtrProduceRequest()
	produce.TransactionID, produce.Acks, produce.TimeoutMillis = &id, -1, 5000
	produce.Topics = []kmsg.ProduceRequestTopic{{
		Topic: "orders", TopicID: topic.ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.Bytes()}},
	}}
	produced, err := produce.RequestWith(ctx, c.Client.Broker(int(partition.Leader)))
	c.Must(err)
	c.Must(kerr.ErrorForCode(produced.Topics[0].Partitions[0].ErrorCode))
	end := &kmsg.EndTxnRequest{TransactionalID: id, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch, Commit: commit}
	ended, err := end.RequestWith(ctx, c.Client)
	c.Must(err)
	c.Must(kerr.ErrorForCode(ended.ErrorCode))
}

func (c *cluster) commitFirstPartition(offset int64) {
	offsets := kadm.Offsets{}
	offsets.AddOffset("orders", 0, offset, -1)
	c.Eventually(func() error { return c.Admin.CommitAllOffsets(c.T.Context(), "billing", offsets) })
}

func TestEverySourceGivesTheSameLagAndDelay(t *testing.T) {
	// Each situation is measured two minutes after it was arranged.
	for name, situation := range map[string]struct {
		arrange func(c *cluster)
		want    measure
	}{
		"it has read a whole transaction": {func(c *cluster) {
			c.transact(5, true)
			c.commitFirstPartition(5)
		}, measure{}},
		"it is behind an aborted transaction": {func(c *cluster) {
			c.commitFirstPartition(0)
			c.transact(5, false)
			time.Sleep(2 * time.Minute)
			c.write("orders", 0, 3)
		}, measure{3, 2}},
		"it has left a topic": {func(c *cluster) {
			c.commitFirstPartition(0)
			c.write("orders", 0, 7)
			c.start(reader{group: "billing", topic: "invoices"})
		}, measure{}},
		"it is below the log start": {func(c *cluster) {
			c.write("orders", 0, 100)
			c.commitFirstPartition(10)
			offsets := kadm.Offsets{}
			offsets.AddOffset("orders", 0, 60, -1)
			_, err := c.Admin.DeleteRecords(c.T.Context(), offsets)
			c.Must(err)
		}, measure{40, 2}},
		"it has never committed in one partition": {func(c *cluster) {
			c.commitFirstPartition(0)
			c.write("orders", 2, 1000)
		}, measure{1000, 2}},
		"it has begun at the end of an old topic": {func(c *cluster) {
			c.write("orders", 2, 1000)
			c.start(reader{group: "billing", startsAtEnd: true})
		}, measure{}},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.declare("billing: {reads: [orders, invoices]}")
				situation.arrange(c)
				time.Sleep(2 * time.Minute)
				for source, got := range c.measures() {
					if *got != situation.want {
						t.Errorf("%s says %+v, want %+v", source, *got, situation.want)
					}
				}
			}, "http.listen=n{id}:8080")
		})
	}
}

func (c *cluster) export(ctx context.Context, propose bool) string {
	current, err := apply.Read(ctx, c.Client)
	c.Must(err)
	if propose {
		proposed, err := applications.Propose(ctx, c.Client, current)
		c.Must(err)
		current.Applications = append(current.Applications, proposed...)
	}
	text, err := desired.Export(current)
	c.Must(err)
	return string(text)
}

func TestAnExportGivesBackTheEntriesAndNotTheirACLs(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare(
			"billing: {reads: [orders], writes: [invoices], maxDelay: 5m, maxSilence: 26h, critical: true, notify: payments}",
			"cache: {reads: [orders], groups: [cache-*], temporaryGroups: true}", "connect: {kind: connect, reads: [orders]}",
			"counts: {kind: streams, reads: [orders], commits: [orders]}", "grafana: {kind: monitor}", "mail: {kind: share, reads: [orders]}",
		)
		text := c.export(t.Context(), false)
		file, err := desired.Parse([]byte(text))
		c.Must(err)
		current, err := apply.Read(t.Context(), c.Client)
		c.Must(err)
		plan := desired.Compare(file, current, desired.Options{Prune: true})
		if len(plan.Changes) > 0 || strings.Contains(text, "User:") || !strings.Contains(text, "maxSilence: 26h") {
			t.Errorf("want a file of applications that changes nothing, got the changes %v of\n%s", plan.Changes, text)
		}
	})
}

func TestEntriesAreProposedForTheRunningClients(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.writeSteadily(c.NewClient(kgo.ClientID("shop"), kgo.SoftwareNameAndVersion("app", "1"), kgo.DisableIdempotentWrite()), "orders", 10*time.Second)
		c.start(reader{group: "billing/eu"})
		time.Sleep(time.Minute)
		text := c.export(t.Context(), true)
		file, err := desired.Parse([]byte(text))
		c.Must(err)
		var got []string
		for _, user := range file.Users {
			got = append(got, user.Name+": "+desired.EntryText(user.Application))
		}
		if want := "billing-eu: {reads: [orders], groups: [billing/eu]}; shop: {writes: [orders]}"; strings.Join(got, "; ") != want {
			t.Errorf("got the entries %q, want %s", got, want)
		}
	})
}

func TestEntriesComeBackWithARestore(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		c.declare("billing: {reads: [orders], maxDelay: 5m, notify: payments}")
		before := c.export(ctx, false)
		_, err := backup.CreateRestorePoint(ctx, c.Client, "declared", nil)
		c.Must(err)
		c.LoseAllDisks()

		bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
		planned, err := restore.Plan(ctx, c.Client, bucket, restore.Options{Point: "declared", Progress: func(string, int, int) {}})
		c.Must(err)
		c.Must(planned.Run(ctx))
		if after := c.export(ctx, false); after != before {
			t.Errorf("the restored cluster has\n%s\nwant\n%s", after, before)
		}
	}, "remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=300000")
}

func TestATopicThatAJobReadsLaterCountsFromItsCommit(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {reads: [orders, invoices], maxDelay: 1m}")
		c.write("orders", 0, 10)
		c.commitFirstPartition(10)
		c.start(reader{group: "billing", topic: "invoices"})
		c.expectNoMessage(4 * time.Minute)
	})
}

func TestMorePositionsThanALeaderLooksUpAtOnceAreAllMeasured(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		const count = 30_000
		c.write("orders", 0, count)
		time.Sleep(time.Minute)
		lags := make([]groups.GroupLag, count)
		for i := range lags {
			lags[i].Partitions = []groups.PartitionLag{{Topic: "orders", CommittedOffset: int64(i)}}
		}
		direct, err := admin.Connect(t.Context(), c.Client, admin.QueryTimeout)
		c.Must(err)
		defer direct.Close()
		direct.Probe(t.Context())
		c.Must(groups.MeasureLags(t.Context(), direct, lags))
		if last := lags[count-1]; last.Lag != 1 || last.LagTime.OrZero() < time.Minute {
			t.Errorf("the last group has the lag %d and the delay %v, want 1 and a minute", last.Lag, last.LagTime.OrZero())
		}
	})
}

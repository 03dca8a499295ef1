package expectations

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness/pki"
)

func TestAJobThatNeverRunsAgainIsToldToItsOwnReceiver(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("report: {reads: [orders], maxDelay: 4m, notify: payments, critical: true}")
		c.writeSteadily(c.Client, "orders", 30*time.Second)
		stop := c.schedule(reader{group: "report"}, 10*time.Second, 3*time.Minute)
		c.expectNoMessage(7 * time.Minute)
		stop()
		c.expectNoMessage(3 * time.Minute)
		c.expectOne(c.messagesAfter(time.Minute+promisedTime), "to payments: CRITICAL: application report", "maxDelay is 4m",
			"cluster shop", "no consumer of group report is running")

		c.start(reader{group: "report"})
		c.expectOne(c.messagesAfter(5*time.Minute), "to payments: ENDED")
	})
}

func TestAnApplicationThatNeverStartsIsDelayedFromItsDeclaration(t *testing.T) {
	for _, keys := range []string{"reads: [orders]", "reads: [ord*]", "reads: [orders], temporaryGroups: true"} {
		t.Run(keys, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.write("orders", 1, 5)
				time.Sleep(2 * time.Minute)
				c.declare("billing: {" + keys + ", maxDelay: 1m}")
				c.expectNoMessage(90 * time.Second)
				c.expectMessage(promisedTime-time.Minute, "application billing", "5 records are waiting", "none of its groups reads")
			})
		})
	}
}

func TestAnUndeclaredJobIsToldBeforeItsLossAndALossIsNoAllClear(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic("events", 0, "retention.ms=900000")
		stop := c.schedule(reader{group: "nightly", topic: "events"}, 10*time.Second, 2*time.Minute)
		for range 3 {
			c.write("events", 0, 1)
			time.Sleep(130 * time.Second)
		}
		time.Sleep(20 * time.Second)
		stop()
		c.write("events", 0, 4519)
		warning := c.expectMessage(13*time.Minute, "WARNING", "group nightly has 4519 records of events unread", "maxDelay")

		loss := c.expectMessage(2*time.Minute+promisedTime, "CRITICAL", "lost 4519 records")
		if loss.Incident.ID != warning.Incident.ID {
			t.Errorf("want the loss to be an update of incident %s, got %s", warning.Incident.ID, loss.Incident.ID)
		}
		_, err := c.Admin.DeleteGroup(t.Context(), "nightly")
		c.Must(err)
		c.expectNoMessage(5 * time.Minute)
	}, "log.retention.check.interval.ms=10000")
}

func TestACrashOnTheFirstRecordOfAPartitionIsTold(t *testing.T) {
	for name, entry := range map[string]string{
		"declared": "billing: {reads: [orders], maxDelay: 1m}", "undeclared": "other: {writes: [orders]}",
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.declare(entry)
				c.write("orders", 0, 1)
				c.write("orders", 1, 1)
				crashes := func(_ context.Context, r *consumer.Record) bool { return r.Partition != 2 }
				c.schedule(reader{group: "billing", handle: crashes}, time.Hour, 15*time.Second)
				time.Sleep(10 * time.Second)
				c.write("orders", 2, 1000)
				c.expectMessage(time.Minute+promisedTime, "orders-2", "1000 records", "stele group skip billing --topic orders:2")
			})
		})
	}
}

func TestAProducerThatHangsIsToldAfterMaxSilenceAlthoughBrokersRestart(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("shop: {writes: [orders], maxSilence: 4m}", "import: {writes: [orders]}")
		c.writeSteadily(c.clientOf("import", password), "orders", 20*time.Second)
		stop := c.writeSteadily(c.clientOf("shop", password), "orders", 3*time.Minute)
		c.expectNoMessage(6*time.Minute + 10*time.Second)
		stop()
		c.expectNoMessage(2 * time.Minute)
		c.declare("shop: {writes: [orders], maxSilence: 4m, critical: true}", "import: {writes: [orders]}") // which must not start the silence anew
		for _, id := range c.IDs {
			c.Kill(id)
			c.Heal()
			time.Sleep(25 * time.Second)
		}
		got := slices.DeleteFunc(c.messagesAfter(promisedTime), func(m message) bool { return m.receiver != "all" })
		c.expectOne(got, "application shop has written nothing", "maxSilence is 4m")
	})
}

func TestAWrongPasswordFromANewAddressNamesTheApplication(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {writes: [invoices]}")
		pod := c.clientOf("billing", "the old password", kgo.Dialer(c.Network.Attach(77).Dial))
		c.every(2*time.Second, func(ctx context.Context) { _ = pod.Ping(ctx) })
		c.expectMessage(promisedTime, "application billing", "clients/billing")
	})
}

func TestTheLineInAMessageAboutADenialIsEnough(t *testing.T) {
	for name, request := range map[string]func(context.Context, *kgo.Client) error{
		"a group": func(ctx context.Context, client *kgo.Client) error {
			offsets := kadm.Offsets{}
			offsets.AddOffset("orders", 0, 0, -1)
			return kadm.NewClient(client).CommitAllOffsets(ctx, "nest-server", offsets)
		},
		"a transactional ID": func(ctx context.Context, client *kgo.Client) error {
			req := kmsg.NewPtrInitProducerIDRequest()
			req.TransactionalID, req.TransactionTimeoutMillis = new("nest-tx"), 60_000
			resp, err := req.RequestWith(ctx, client)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.ErrorCode)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				const keys = "reads: [orders], writes: [invoices]"
				c.declare("nest: {" + keys + "}")
				client := c.clientOf("nest", password)
				stop := c.every(5*time.Second, func(ctx context.Context) { _ = request(ctx, client) })
				m := c.expectMessage(promisedTime, "application nest is denied", "cluster.yaml")
				stop()
				line := regexp.MustCompile("write `(.*?)` in its entry").FindStringSubmatch(m.Incident.Cause.Advice)
				if line == nil || strings.Contains(m.Text, "acl add") {
					t.Fatal("want a line for the entry, and no command that --prune would undo")
				}
				c.declare("nest: {" + keys + ", " + line[1] + "}")
				c.Eventually(func() error { return request(t.Context(), client) })
			})
		})
	}
}

func TestDeclaredHabitsSendNoMessageForAnHour(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic("jobs", 0)
		c.declare(
			"cache: {reads: [orders], temporaryGroups: true}",
			"laptop: {reads: [orders], temporaryGroups: true}",
			"report: {reads: [orders], maxDelay: 30m}",
			"office: {reads: [orders], maxDelay: 30m}",
			"worker: {reads: [jobs], maxDelay: 20m}",
			"table: {reads: [orders], commits: false}",
		)
		c.writeSteadily(c.Client, "orders", 30*time.Second)
		c.every(10*time.Minute, func(context.Context) { c.write("jobs", 0, 3) })

		instance := 0
		c.every(time.Second, func(ctx context.Context) {
			instance++
			ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
			defer cancel()
			reader{group: fmt.Sprint("cache.", instance)}.run(ctx, c)
		})
		c.schedule(reader{group: "laptop"}, 12*time.Minute, time.Hour)
		c.schedule(reader{group: "report"}, 20*time.Second, 20*time.Minute)
		c.schedule(reader{group: "office"}, 15*time.Minute, 20*time.Minute)
		c.start(reader{group: "worker", topic: "jobs", handle: func(ctx context.Context, _ *consumer.Record) bool {
			sleep(ctx, 150*time.Second)
			return true
		}})
		c.expectNoMessage(time.Hour)
	})
}

func TestALongJobOfAnUndeclaredGroupIsNeverAdvisedToBeSkipped(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.start(reader{group: "worker", handle: func(ctx context.Context, r *consumer.Record) bool {
			if r.Offset > 0 {
				sleep(ctx, 280*time.Second)
			}
			return true
		}})
		c.write("orders", 0, 5)
		m := c.expectMessage(4*time.Minute, "group worker", "`worker: {reads: [orders], maxDelay: 1h}`")
		if strings.Contains(m.Text, "group skip") {
			t.Error("want no command that skips the running job")
		}
		c.declare("worker: {reads: [orders], maxDelay: 1h}")
		if got := c.expectMessage(10 * time.Minute); got.Status != notify.Ended {
			t.Errorf("want the line from the message to end the incident, got %v", got)
		}
	})
}

func TestABackfillWithOldTimestampsIsNoDelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("report: {reads: [history], maxDelay: 3m}")
		c.CreateTopic("history", 0, "retention.ms=-1")
		old := &kgo.Record{Topic: "history", Timestamp: time.Now().Add(-300 * 24 * time.Hour)}
		c.Must(c.Client.ProduceSync(t.Context(), old).FirstErr())
		c.Commit("report", "history", 0)
		c.expectNoMessage(2 * time.Minute)
		c.Kill(1) // whichever node has led the partition, its successor must know when the record has arrived
		c.Heal()
		if m := c.expectMessage(time.Minute + promisedTime); m.Incident.Cause.Check != rules.ApplicationDelayed {
			t.Errorf("want a message about the delay, got %v", m)
		}
	})
}

func TestExpiredCertificatesAreCriticalAndStopTheHeartbeat(t *testing.T) {
	const lifetime = 2 * time.Minute
	virtualStart := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	template := pki.Template("node", "n1", "n2", "n3")
	template.NotBefore, template.NotAfter = virtualStart, virtualStart.Add(lifetime)
	node := (*pki.Identity)(nil).Sign(template)
	inCluster(t, func(t *testing.T, c *cluster) {
		c.messagesAfter(lifetime)
		got := slices.DeleteFunc(c.messagesAfter(promisedTime), func(m message) bool {
			return m.receiver != "all" || m.Incident.Cause.Check == rules.CertificateExpiring
		})
		c.expectOne(got, "CRITICAL", "certificates of the nodes have expired")
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.lastHeartbeat.IsZero() || c.lastHeartbeat.After(template.NotAfter.Add(30*time.Second)) {
			t.Errorf("the last heartbeat came at %v, want it shortly before %v", c.lastHeartbeat, template.NotAfter)
		}
	},
		"listeners=PLAINTEXT://n{id}:9092,CONTROLLER://n{id}:9093,SSL://n{id}:9094", "inter.broker.listener.name=SSL",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
		"ssl.keystore.type=PEM", "ssl.keystore.key="+string(node.KeyPEM()), "ssl.keystore.certificate.chain="+string(node.CertificatePEM()),
		"ssl.truststore.type=PEM", "ssl.truststore.certificates="+string(node.CertificatePEM()))
}

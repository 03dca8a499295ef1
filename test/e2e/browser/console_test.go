//go:build browser

package browser

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

const hostile = `"><img src=x onerror=alert(1)><script>alert(2)</script>`

// cluster has an open listener for the test, and one with TLS and SCRAM for the console. Node 1 is the only controller.
type cluster struct {
	t       *testing.T
	servers []*harness.Server // servers[0] is node 1
	addr    string
	console string
	client  *kgo.Client
	adm     *kadm.Client
	written int
}

func startCluster(t *testing.T) *cluster {
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 3, Combined: 1, Timeout: time.Minute,
		Settings: []string{
			"cluster.id=production", "ssl.keystore.type=PEM",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
			"sasl.enabled.mechanisms=SCRAM-SHA-256", "authorizer.class.name=" + config.StandardAuthorizer,
			"super.users=User:ANONYMOUS;User:admin", "offsets.topic.num.partitions=1", "default.replication.factor=3",
			"offsets.topic.replication.factor=3", "transaction.state.log.replication.factor=3",
			"transaction.state.log.num.partitions=1", "group.initial.rebalance.delay.ms=0", "min.insync.replicas=1",
			"broker.heartbeat.interval.ms=200", "auto.leader.rebalance.enable=false",
			// surviveHungBroker needs the hung broker to remain the leader.
			"broker.session.timeout.ms=45000", "broker.unresponsive.timeout.ms=45000",
		},
	})
	c := &cluster{t: t, servers: nodes.Brokers, addr: nodes.Brokers[0].Addr, console: harness.FreeAddr(t)}
	c.node(1).HTTPAddr = c.console
	ca := pki.NewCA("test")
	for _, s := range c.servers {
		keys := s.Dir + ".pem"
		identity := ca.Issue(fmt.Sprint(s.ID), "127.0.0.1")
		must(t, os.WriteFile(keys, append(identity.PEM(), ca.CertificatePEM()...), 0o600))
		listeners := "listeners=PLAINTEXT://" + s.Addr + ",SASL_SSL://" + harness.FreeAddr(t)
		if s.ControllerAddr != "" {
			listeners += ",CONTROLLER://" + s.ControllerAddr
		}
		s.Settings = []string{listeners, fmt.Sprint("broker.rack=zone-", s.ID), "ssl.keystore.location=" + keys}
	}
	nodes.Run(t)
	c.client = c.newClient()
	c.adm = kadm.NewClient(c.client)
	return c
}

func (c *cluster) newClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.addr), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	must(c.t, err)
	c.t.Cleanup(client.Close)
	return client
}

func (c *cluster) node(id int) *harness.Server { return c.servers[id-1] }

func (c *cluster) stop(id int) { must(c.t, c.node(id).Stop(30*time.Second)) }

func (c *cluster) restart(id int) { c.node(id).Run(c.t) }

// await waits until orders-0 has a leader, or none if it is -1, and that many in-sync replicas.
func (c *cluster) await(leader int32, inSync int) {
	c.t.Helper()
	harness.Eventually(c.t, 30*time.Second, 20*time.Millisecond, func() error {
		topics, err := admin.ListTopicStates(c.t.Context(), c.client, "orders")
		if err != nil {
			return err
		}
		if p := topics[0].Partitions[0]; p.Leader != leader || (leader >= 0 && len(p.ISR) != inSync) {
			return fmt.Errorf("the partition is %+v", p)
		}
		return nil
	})
}

// awaitQuota waits until every broker has a quota. The quotas page queries any broker, and does not reload.
func (c *cluster) awaitQuota() {
	c.t.Helper()
	for id := 1; id <= 3; id++ {
		harness.Eventually(c.t, 30*time.Second, 20*time.Millisecond, func() error {
			resp, err := kmsg.NewPtrDescribeClientQuotasRequest().RequestWith(c.t.Context(), c.client.Broker(id))
			if err == nil && len(resp.Entries) == 0 {
				err = fmt.Errorf("broker %d has no quota", id)
			}
			return err
		})
	}
}

func (c *cluster) assign(replicas ...int32) {
	_, err := c.adm.AlterPartitionAssignments(c.t.Context(), kadm.AlterPartitionAssignmentsReq{"orders": {0: replicas}})
	must(c.t, err)
}

func (c *cluster) produce(count int) {
	var records []*kgo.Record
	for range count {
		c.written++
		records = append(records, &kgo.Record{
			Topic: "orders", Key: fmt.Appendf(nil, "customer-%d", c.written%97),
			Value:     fmt.Appendf(nil, `{"order":%d,"status":"paid","items":[{"sku":"A-17","gift":false}]}`, c.written),
			Timestamp: time.Now().Add(-time.Duration(max(0, 9000-c.written)*(90+c.written%7)) * time.Millisecond),
		})
	}
	must(c.t, c.newClient(kgo.DisableIdempotentWrite()).ProduceSync(c.t.Context(), records...).FirstErr())
}

func (c *cluster) commit(group string, offset int64, epoch int32) {
	offsets := kadm.Offsets{}
	offsets.Add(kadm.Offset{Topic: "orders", At: offset, LeaderEpoch: epoch})
	must(c.t, c.adm.CommitAllOffsets(c.t.Context(), group, offsets))
}

func (b *tab) login(user string) {
	b.fill("[name=user]", user, "[name=secret]", "secret")
	b.click("#login button", "Log out")
}

// confirm answers the question before a destructive action.
func (b *tab) confirm(name string, texts ...string) {
	b.t.Helper()
	b.fill("[name=confirm]", name)
	b.click(".dialog .danger", texts...)
}

// The steps build on each other: they create a history with an unclean election, and then inspect it.
func TestConsole(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	b := openTab(t, "http://"+c.console)
	for _, user := range []string{"admin", "guest", hostile} {
		must(t, access.SetPassword(t.Context(), c.client, user, "secret",
			[]kadm.CredInfo{{Mechanism: kadm.ScramSha256, Iterations: 4096}}))
	}
	b.open("/topics", "Log in to Stele")
	b.fill("[name=user]", "admin", "[name=secret]", "wrong")
	b.click("#login button", "rejected these credentials")
	b.screenshot("login")
	b.login("admin")
	b.await("document.cookie == '' && location.pathname == '/topics'")
	for _, step := range []func(*cluster, *tab){
		manageTopics, undeleteTopic, manageAccess, skipAndTrim,
		loseRecords, browseMessages, inspectGroups, inspectCluster, denyGuest, surviveHungBroker,
	} {
		step(c, b)
	}
}

func manageTopics(c *cluster, b *tab) {
	for _, name := range []string{"orders", "payments", "scratch"} {
		b.open("/create-topic", "Replication factor")
		b.fill("[name=name]", name, "[name=partitions]", "3", "[name=configs]", "retention.ms=-1")
		b.screenshot("create-topic")
		b.click("form .primary", "The topic was created")
	}
	b.click(".tabs a[href$=config]", "cleanup.policy")
	b.screenshot("config")
	b.fill("[data-setting='retention.ms'] [name=value]", "36h")
	b.click("[data-setting='retention.ms'] button", "can delete records")
	b.confirm("", "The configuration was changed")
	b.shows("Keeps records for 36 hours")
	b.click("#other-settings summary")
	b.await("document.querySelector('[data-setting=\"segment.bytes\"] [value=\"1GiB\"]').checkVisibility()")
	b.fill("[name=partitions]", "4")
	b.click("[action$=grow] button", "Add partitions?")
	b.confirm("", "Partition 3")
	b.open("/topics/scratch/config", "Delete this topic")
	b.click("[action$=delete] button", "only within the grace period")
	b.screenshot("confirm")
	b.confirm("scratch", "The topic was deleted")
	b.press("/")
	b.await("document.activeElement.type == 'search'")
	b.fill("[type=search]", "pay")
	b.await("document.querySelectorAll('tbody tr').length == 1 && location.search.includes('q=pay')")
}

func loseRecords(c *cluster, b *tab) {
	c.produce(3000)
	c.commit("billing", 0, -1) // creates the offsets topic while all brokers run
	for _, replicas := range [][]int32{{1, 2, 3}, {2, 3}} {
		c.assign(replicas...)
		b.open("/topics/orders/p/0", "Epoch timeline")
		b.click("[action='/elect'] button", "Elect preferred leaders?")
		b.confirm("", "Back")
		c.await(replicas[0], len(replicas))
		c.produce(1500)
	}
	c.stop(3)
	c.await(2, 1)
	c.produce(840)
	c.commit("billing", 6600, -1)
	c.stop(2)
	c.restart(3)
	c.await(-1, 0)
	b.open("/", "orders-0", "critical")
	b.await("document.querySelector('[data-check=broker-down]') && document.querySelector('[data-check=leaderless]')")
	b.screenshot("outage")
	b.click("a[href='/brokers/2']", "Out of sync", "fenced")
	b.await("document.querySelector('[data-check=broker-down]') && !document.querySelector('[data-chart]')")
	b.screenshot("fenced-broker")
	b.open("/topics/orders/p/0", "This partition has no leader")
	b.screenshot("leaderless")
	b.click("[name=unclean]", "lost permanently")
	b.confirm("orders-0", "elected")
	b.screenshot("elected")
	c.await(3, 1)
	c.restart(2)
	c.await(3, 2)
	c.assign(3, 2, 1)
	c.await(3, 3)
	c.produce(2600)
	deleted := kadm.Offsets{}
	deleted.Add(kadm.Offset{Topic: "orders", At: 1200})
	_, err := c.adm.DeleteRecords(c.t.Context(), deleted)
	must(c.t, err)
	c.commit("analytics", 3900, -1)
	ends, err := c.adm.ListEndOffsets(c.t.Context(), "orders")
	must(c.t, err)
	c.commit("shipping", ends["orders"][0].Offset, -1)
	// The gap of the unclean election counts neither as lag nor as records.
	b.open("/topics/orders/p/0", "broker 2 truncated 840 records", "unclean", "lag 4,700", "2,600 records", "caught up")
	b.screenshot("partition")
}

func browseMessages(c *cluster, b *tab) {
	b.open("/topics/orders/produce", "Value format")
	b.fill("[name=key]", hostile, "[name=value]", hostile, "[name=headers]", hostile+"="+hostile, "[name=partition]", "1")
	b.screenshot("produce")
	b.click("form .primary", "The record was produced")
	b.click("#produced", "Offset 0 of", hostile, "Headers")
	b.click(".segments a:last-child", "22 3e 3c 69")
	b.screenshot("record")
	b.open("/topics/orders/messages", hostile)
	b.click("#records details:nth-child(2) summary", "Leader epoch")
	b.screenshot("messages")
	b.click("#next", "100 records")
	b.fill("[name=start]", "offset", "[name=at]", "2000", "[name=q]", `"order":5000,`)
	b.click("#seek button", "1 found in", "There are no more")
	b.open("/topics/orders/messages?start=live", "0 new records")
	c.produce(2)
	b.shows("2 new records")
	b.click("#stop")
	b.await("!document.querySelector('#next').hidden && document.querySelectorAll('#records details').length == 2")
}

func inspectGroups(c *cluster, b *tab) {
	member := c.newClient(kgo.ClientID(hostile), kgo.ConsumerGroup(hostile), kgo.ConsumeTopics("orders"))
	ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
	defer cancel()
	must(c.t, member.PollRecords(ctx, 1).Err())
	must(c.t, member.CommitUncommittedOffsets(ctx))
	c.commit(hostile+"-idle", 2000, -1)
	b.open("/group?id="+url.QueryEscape(hostile), hostile, "Client ID", "Rebalances")
	b.open("/topics/orders/consumers", hostile, "analytics")
	b.screenshot("consumers")
	b.press("g", "g")
	b.shows("Coordinator", hostile)
	b.screenshot("groups")
	b.click("a[href='/group?id=billing']", "Coordinator")
	b.await("document.querySelector('#lag').dataset.points > 0")
	b.screenshot("group")
	b.click("a[href^='/group/reset']", "Enter a position")
	b.fill("[name=to]", "-100")
	b.click(".toolbar button", "reads 100 again")
	b.screenshot("reset")
	b.click("#preview button", "The offsets were reset", "--offsets orders:0=6600")
	b.click("#moved .primary", "6,500")
	b.click("[action^='/group/delete'] button", "Delete group?")
	b.confirm("billing", "The group was deleted")
}

func inspectCluster(c *cluster, b *tab) {
	ctx := c.t.Context()
	producer := c.newClient(kgo.TransactionalID(hostile), kgo.ClientID(hostile))
	must(c.t, producer.BeginTransaction())
	must(c.t, producer.ProduceSync(ctx, &kgo.Record{Topic: "payments"}).FirstErr())
	must(c.t, access.AlterQuotas(ctx, c.client, access.QuotaEntity{ClientID: hostile, Types: []string{"client-id"}},
		[]kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 5e6}}, false))
	c.awaitQuota()
	_, err := c.adm.CreateACLs(ctx,
		kadm.NewACLs().Allow("User:guest").Topics("orders", hostile).Operations(kadm.OpDescribe).
			ResourcePatternType(kadm.ACLPatternLiteral))
	must(c.t, err)
	for path, text := range map[string]string{
		"/topics": "payments", "/topics/orders": "Partition 2", "/history?details=on": "All changes", "/events": hostile, "/transactions": hostile,
		"/users": hostile, "/quotas": hostile, "/acls?principal=guest&type=TOPIC&name=orders": "stele acl add",
		"/topics/orders/p/0": hostile, "/": "Controller quorum",
	} {
		b.open(path, text)
		b.await("[...document.querySelectorAll('[data-chart]')].every(c => c.dataset.points > 0)")
		b.screenshot("page" + strings.ReplaceAll(strings.Split(path, "?")[0], "/", "-"))
	}
	b.open("/history", "may matter most")
	b.await("document.documentElement.scrollHeight <= innerHeight")
	b.screenshot("history")
	b.click("#details", "All changes")
	b.click("#theme")
	b.await("localStorage.theme == 'dark'")

	c.assign(3, 1)
	c.await(3, 2)
	c.stop(2)
	c.assign(3, 1, 2)
	b.open("/reassignments", "orders-0", "left to copy")
	b.screenshot("reassignments")
}

func surviveHungBroker(c *cluster, b *tab) {
	c.node(3).Pause()
	must(c.t, harness.Expect(c.node(3).Running(), "node 3 has exited, want it paused"))
	b.open("/", "Controller quorum")
	b.await("[...document.querySelectorAll('.finding h2')].some(h => h.textContent.includes('broker 3'))")
	b.open("/topics/orders/p/0", "Epoch timeline", "broker 1")
	b.await("!document.body.textContent.includes('no records')")
	b.screenshot("hung")
}

func denyGuest(_ *cluster, b *tab) {
	b.click("[action='/logout'] button", "Log in to Stele")
	b.login("guest")
	b.open("/topics", "orders")
	b.await("!document.body.textContent.includes('payments')")
	b.open("/topics/orders/messages?partition=1", "TOPIC_AUTHORIZATION_FAILED")
	b.await("!document.querySelector('#records details')")
	b.open("/topics/orders/config", "Delete this topic")
	b.click("[action$=delete] button", "Delete topic?")
	b.confirm("orders", "Permission denied")
	b.screenshot("denied")
	b.click("[action='/logout'] button", "Log in to Stele")
	b.login("admin")
}

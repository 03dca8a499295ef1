//go:build interop

package interop

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness"
)

// disaster is a cluster that is backed up, and what its applications have written.
type disaster struct {
	t       *testing.T
	ctx     context.Context
	store   []string // settings
	cluster *harness.Cluster
	// addr is a broker's PLAINTEXT listener, whose clients are super users. secureAddr is its listener with SCRAM.
	addr, secureAddr string

	sentences int
	words     map[string]int
	jobs      int
	// acknowledged has the time at which the secured client's write of each offset was acknowledged.
	acknowledged []time.Time
}

// Kafka Streams with exactly-once state, a Connect worker, a share group and a secured client run on three brokers. All
// disks are lost, and one command restores the cluster on two.
func TestApplicationsResumeAfterTheLossOfEveryDisk(t *testing.T) {
	t.Parallel()
	streamsClasses, connectClasses := must(appClasses("streams")), must(appClasses("connect"))
	server, _ := startS3(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	d := &disaster{t: t, ctx: ctx, store: server.Settings("backup"), words: map[string]int{}}
	file := &fileCopy{dir: t.TempDir(), port: must(harness.ReservePort())}
	startApps := func() []*app {
		worker := file.properties(t, "worker.properties", file.distributedWorker(d.addr))
		return []*app{
			startApp(t, "backup-connect", "connect", connectClasses, "ConnectWorker", "distributed", worker),
			// Each start gets an empty directory for its state.
			startApp(t, "backup-streams", "streams", streamsClasses, "StreamsApp", d.addr, "count", "sentences", "counts",
				t.TempDir(), "exactly_once_v2"),
		}
	}

	d.start(3)
	d.configure()
	d.writeSentences(300)
	file.write(t, 300)
	apps := startApps()
	d.writeJobs(10)
	d.expectJobs(0, 10)
	d.writeJobs(10) // the group's backlog
	for name, settings := range file.connectors() {
		d.must(file.put(ctx, name, settings))
	}
	d.must(file.arrived(ctx))
	d.awaitConnectOffsets(file)
	d.awaitCounts()

	// Connect's files do not go back with the cluster, so it must be idle at the restore point.
	// The secured client writes up to the loss.
	idle := time.Now()
	d.writeAuditUntilBackedUp()
	d.cluster.Kill()
	for _, a := range apps {
		d.must(a.cmd.Process.Kill())
		<-a.done
	}
	for _, s := range d.cluster.Servers() {
		d.must(os.RemoveAll(s.Dir))
	}

	d.start(2)
	var restored struct{ Point struct{ Time int64 } }
	d.must(json.Unmarshal(d.stele("backup restore --yes --all --replication-factor 2 --output json"), &restored))
	if restored.Point.Time < idle.UnixMilli() {
		t.Fatalf("the restore reports a backup until %d, want at least %d", restored.Point.Time, idle.UnixMilli())
	}

	d.writeSentences(100)
	file.write(t, 100)
	startApps() // the connectors are not created again
	d.expectAuditUpTo(time.UnixMilli(restored.Point.Time))
	d.writeJobs(5)
	d.expectJobs(10, 25)
	d.must(file.arrived(ctx))
	d.awaitCounts()
}

func (d *disaster) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *disaster) await(check func() error) {
	d.t.Helper()
	harness.Eventually(d.t, 2*time.Minute, 200*time.Millisecond, check)
}

// start starts a cluster with empty disks.
func (d *disaster) start(brokers int) {
	d.cluster = harness.NewCluster(d.t, harness.ClusterOptions{
		Brokers: brokers, Timeout: time.Minute,
		Settings: append([]string{
			"cluster.id=disaster", "remote.log.storage.snapshot.credentials.enable=true",
			fmt.Sprint("default.replication.factor=", brokers), "group.initial.rebalance.delay.ms=0",
			"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3",
			"share.coordinator.state.topic.num.partitions=3", fmt.Sprint("offsets.topic.replication.factor=", brokers),
			fmt.Sprint("transaction.state.log.replication.factor=", brokers),
			fmt.Sprint("share.coordinator.state.topic.replication.factor=", brokers),
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms=SCRAM-SHA-256", "authorizer.class.name=" + config.StandardAuthorizer,
			"super.users=User:ANONYMOUS",
		}, d.store...),
	})
	for _, b := range d.cluster.Brokers {
		d.addr, d.secureAddr = b.Addr, harness.FreeAddr(d.t)
		b.Settings = []string{
			fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s,SECURE://%s", b.Addr, b.ControllerAddr, d.secureAddr),
		}
	}
	d.cluster.Run(d.t)
	d.stele(fmt.Sprint("doctor --in-sync --wait 1m --brokers ", brokers))
}

// stele runs a command that must succeed.
func (d *disaster) stele(line string) []byte {
	d.t.Helper()
	out, err := run(must(steleCLI{d.addr}.command(d.ctx, strings.Fields(line)...)))
	d.must(err)
	return out
}

func (d *disaster) client(options ...kgo.Opt) *kgo.Client {
	client := must(kgo.NewClient(append(options, kgo.MetadataMinAge(50*time.Millisecond))...))
	d.t.Cleanup(client.Close)
	return client
}

// securedClient connects as alice, who may read and write the topic audit.
func (d *disaster) securedClient(options ...kgo.Opt) *kgo.Client {
	return d.client(append(options, kgo.SeedBrokers(d.secureAddr), kgo.DefaultProduceTopic("audit"),
		kgo.SASL(scram.Auth{User: "alice", Pass: "secret"}.AsSha256Mechanism()))...)
}

func (d *disaster) configure() {
	d.stele("config set --all-brokers remote.log.backup.interval.ms=2000")
	for _, topic := range []string{"sentences --partitions 2", "counts --partitions 2", "lines", "jobs", "audit"} {
		d.stele("topic create " + topic)
	}
	client := d.client(kgo.SeedBrokers(d.addr))
	defer client.Close()
	adm := kadm.NewClient(client)
	users, err := adm.AlterUserSCRAMs(d.ctx, nil,
		[]kadm.UpsertSCRAM{{User: "alice", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}})
	d.must(errors.Join(err, users.Error()))
	_, err = adm.CreateACLs(d.ctx,
		kadm.NewACLs().Topics("audit").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:alice").
			Operations(kadm.OpRead, kadm.OpWrite))
	d.must(err)
	// Without its start offset, the group would then repeat the first jobs.
	d.stele("config set --group workers share.auto.offset.reset=earliest")
}

func (d *disaster) writeSentences(count int) {
	var records []record
	for range count {
		text := fmt.Sprintf("line%d word%d word%d", d.sentences, d.sentences%7, d.sentences%30)
		d.sentences++
		for word := range strings.FieldsSeq(text) {
			d.words[word]++
		}
		records = append(records, record{Partition: int32(d.sentences % 2), Key: []byte(text), Value: []byte(text)})
	}
	d.must(franz{d.addr}.produce(d.ctx, batch{topic: "sentences", codec: "none", records: records}))
}

// awaitCounts waits until Streams has counted each word exactly as often as it was written.
func (d *disaster) awaitCounts() {
	d.t.Helper()
	d.await(func() error {
		counted, err := franz{d.addr}.consume(d.ctx, query{topic: "counts", committed: true})
		last := map[string]string{}
		for _, r := range counted {
			last[string(r.Key)] = string(r.Value)
		}
		for word, want := range d.words {
			if err == nil {
				err = expect("the count of "+word, last[word], fmt.Sprint(want))
			}
		}
		return err
	})
}

// awaitConnectOffsets waits until both connectors have committed all their work, which they do only periodically.
func (d *disaster) awaitConnectOffsets(file *fileCopy) {
	d.t.Helper()
	position := fmt.Sprintf(`{"position":%d}`, must(os.Stat(file.file("in.txt"))).Size())
	adm := kadm.NewClient(d.client(kgo.SeedBrokers(d.addr)))
	defer adm.Close()
	d.await(func() error {
		source, sourceErr := franz{d.addr}.consume(d.ctx, query{topic: "connect-offsets"})
		sink, sinkErr := adm.FetchOffsets(d.ctx, "connect-sink")
		hasPosition := slices.ContainsFunc(source, func(r record) bool { return string(r.Value) == position })
		return errors.Join(sourceErr, sinkErr, expect("the source has committed "+position, hasPosition, true),
			expect("the sink's offset", sink["lines"][0].At, int64(file.written)))
	})
}

func (d *disaster) writeJobs(count int) {
	var records []record
	for range count {
		records = append(records, record{Value: fmt.Append(nil, "job-", d.jobs)})
		d.jobs++
	}
	d.must(franz{d.addr}.produce(d.ctx, batch{topic: "jobs", codec: "none", records: records}))
}

// expectJobs runs a member of the share group, which must get and accept exactly the jobs in [from, to).
func (d *disaster) expectJobs(from, to int) {
	d.t.Helper()
	client := d.client(kgo.SeedBrokers(d.addr), kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"))
	defer client.Close()
	missing := map[string]bool{}
	for job := from; job < to; job++ {
		missing[fmt.Sprint("job-", job)] = true
	}
	for len(missing) > 0 {
		fetches := client.PollFetches(d.ctx)
		if err := fetches.Err(); err != nil {
			d.t.Fatalf("the share group did not get %v: %v", slices.Sorted(maps.Keys(missing)), err)
		}
		for _, r := range fetches.Records() {
			if !missing[string(r.Value)] {
				d.t.Fatalf("the share group got %s, want each of the jobs %d to %d once", r.Value, from, to-1)
			}
			delete(missing, string(r.Value))
			r.Ack(kgo.AckAccept)
		}
		d.must(client.FlushAcks(d.ctx))
	}
}

// writeAuditUntilBackedUp lets the secured client write before and after a restore point.
func (d *disaster) writeAuditUntilBackedUp() {
	d.t.Helper()
	client := d.securedClient()
	defer client.Close()
	write := func() {
		d.must(client.ProduceSync(d.ctx, kgo.StringRecord(fmt.Sprint("entry-", len(d.acknowledged)))).FirstErr())
		d.acknowledged = append(d.acknowledged, time.Now())
	}
	write()
	d.stele("backup create before-the-loss")
	write()
}

// expectAuditUpTo checks that the secured client has its password and its ACLs, and finds all that it wrote before point.
func (d *disaster) expectAuditUpTo(point time.Time) {
	d.t.Helper()
	client := d.securedClient(kgo.ConsumeTopics("audit"))
	defer client.Close()
	last := kgo.StringRecord("after the restore")
	d.must(client.ProduceSync(d.ctx, last).FirstErr())
	promised, _ := slices.BinarySearchFunc(d.acknowledged, point, time.Time.Compare)
	// A gap lies between the restored entries and the new record, so the offset of that record does not count them.
	restored := 0
	for reachedLast := false; !reachedLast; {
		fetches := client.PollFetches(d.ctx)
		d.must(fetches.Err())
		for _, r := range fetches.Records() {
			if r.Offset == last.Offset {
				reachedLast = true
				break
			}
			d.must(expect(fmt.Sprint("offset ", r.Offset), string(r.Value), fmt.Sprint("entry-", restored)))
			restored++
		}
	}
	d.t.Logf("%d of %d entries are restored; %d are older than the restore point", restored, len(d.acknowledged), promised)
	if promised == 0 || restored < promised {
		d.t.Fatalf("%d entries are restored, want the %d before the restore point, and at least one", restored, promised)
	}
	err := client.ProduceSync(d.ctx, &kgo.Record{Topic: "jobs"}).FirstErr()
	if !errors.Is(err, kerr.TopicAuthorizationFailed) {
		d.t.Errorf("alice's write to another topic: got %v, want TOPIC_AUTHORIZATION_FAILED", err)
	}
}

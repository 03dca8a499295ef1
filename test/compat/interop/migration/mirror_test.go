//go:build interop

package migration

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

// The topics of the word count in apps/streams. The first is tiered, and the others are written in transactions.
const (
	linesTopic       = "lines"
	countsTopic      = "counts"
	changelogTopic   = "count-counts-changelog"
	repartitionTopic = "count-words-repartition"
)

// TestMirrorFromSecuredKafka moves applications from three Kafka nodes to three Stele nodes by mirroring. The link uses
// TLS, SCRAM and only the documented ACLs. Nodes of both clusters are killed under load.
func TestMirrorFromSecuredKafka(t *testing.T) {
	source, linkFlags := startSecuredSource(t)
	sourceAddrs := source.brokers()
	m := &move{T: t, dir: source.dir, lines: map[string]bool{}, read: map[string][]string{}}
	m.createTopics(sourceAddrs)
	stopWriting := m.startWriting(sourceAddrs)
	counter := m.startWordCount(sourceAddrs, "at-the-source")
	m.awaitTiering(sourceAddrs)

	destination := harness.NewCluster(t, harness.ClusterOptions{Brokers: 3, Timeout: stepTimeout, Settings: []string{
		"cluster.id=destination", "default.replication.factor=3", "min.insync.replicas=2",
		"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3", "group.initial.rebalance.delay.ms=0",
	}})
	destination.Run(t)
	mirror := func(args ...string) error {
		out, err := source.stele(source.dir, slices.Concat([]string{"mirror"}, args,
			[]string{"--bootstrap-server", strings.Join(destination.Bootstrap(), ",")})...)
		t.Logf("stele mirror %s\n%s", args[0], out)
		return err
	}
	// On a loaded machine, a JVM's first TLS handshake can take longer than the command waits.
	m.eventually(func() error { return mirror(append([]string{"create", "kafka"}, linkFlags...)...) })
	for i := range 2 {
		source.nodes[i].process.Kill()
		destination.Brokers[i].Kill()
		m.awaitMoreLines(100)
		source.startKafka(source.nodes[i])
		destination.Brokers[i].Run(t)
		source.await("doctor", "--in-sync", "--wait", "5s", "--timeout", "10s", "--brokers", "3")
	}
	m.readInGroups(sourceAddrs, m.lineCount()/2)

	// The application stops in the middle of its input, and so has work left at the destination.
	m.stopWordCount(counter)
	m.awaitMoreLines(100)
	stopWriting()
	// The kills have left pauses in the topics, which the command would wait out twice.
	must(t, mirror("promote", "kafka", "--silence", "10s", "--wait", "2m"))
	for _, topic := range []string{linesTopic, countsTopic, changelogTopic, repartitionTopic} {
		m.compareTopic(topic, sourceAddrs, destination.Bootstrap())
	}
	must(t, mirror("status"))

	alreadyRead := len(m.read["java"])
	stopWriting = m.startWriting(destination.Bootstrap())
	m.awaitMoreLines(100)
	stopWriting()
	m.startWordCount(destination.Bootstrap(), "at-the-destination")
	m.readInGroups(destination.Bootstrap(), m.lineCount()-alreadyRead)
	for group, lines := range m.read {
		if !slices.Equal(slices.Sorted(slices.Values(lines)), slices.Sorted(maps.Keys(m.lines))) {
			t.Errorf("the group %s has read %d lines, which are not each of the %d once", group, len(lines), len(m.lines))
		}
	}
	m.awaitWordCounts(destination.Bootstrap())
}

// startSecuredSource starts Kafka with tiered storage. Applications use a plaintext listener as super users. The flags are
// those of a link to the secured listener.
func startSecuredSource(t *testing.T) (c *cluster, linkFlags []string) {
	c = newCluster(t, "broker,controller", "broker,controller", "broker,controller")
	write := func(name string, content []byte) string {
		must(t, os.WriteFile(filepath.Join(c.dir, name), content, 0o600))
		return filepath.Join(c.dir, name)
	}
	tiered, err := reference.TieredSettings(t.Context(), filepath.Join(c.dir, "remote"))
	must(t, err)
	const login = "org.apache.kafka.common.security.scram.ScramLoginModule required"
	ca := pki.NewCA("source")
	c.configure("PLAINTEXT", append(tiered, c.staticQuorum(),
		"rlmm.config.remote.log.metadata.topic.replication.factor=3", "remote.log.manager.task.interval.ms=500",
		"log.retention.check.interval.ms=500", "log.initial.task.delay.ms=0", "default.replication.factor=3",
		"log.cleaner.backoff.ms=500", "log.cleaner.min.cleanable.ratio=0.01", "log.roll.ms=5000",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURED:SASL_SSL",
		"ssl.keystore.type=PKCS12", "ssl.keystore.password=secret",
		"ssl.keystore.location="+write("node.p12", ca.Issue("node", "127.0.0.1").PKCS12("secret")),
		"sasl.enabled.mechanisms=SCRAM-SHA-512", "listener.name.secured.scram-sha-512.sasl.jaas.config="+login+";",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS")...)
	var secured []string
	for _, n := range c.nodes {
		address := harness.FreeAddr(t)
		secured = append(secured, address)
		settings, err := os.ReadFile(n.path("server.properties"))
		must(t, err)
		withListener := strings.Replace(string(settings), "\nlisteners=", "\nlisteners=SECURED://"+address+",", 1)
		must(t, os.WriteFile(n.path("server.properties"), []byte(withListener), 0o600))
	}
	c.startKafkaCluster(func(*node) []string {
		return []string{"--add-scram", "SCRAM-SHA-512=[name=link,password=secret]"}
	})
	acls := kadm.NewClient(c.client(kgo.SeedBrokers(c.brokers()...)))
	allow := func() *kadm.ACLBuilder {
		return kadm.NewACLs().Allow("User:link").AllowHosts("*").ResourcePatternType(kadm.ACLPatternLiteral)
	}
	for _, grant := range []*kadm.ACLBuilder{
		allow().Topics("*").Operations(kadm.OpRead, kadm.OpDescribeConfigs), allow().Groups("*").Operations(kadm.OpDescribe),
	} {
		_, err := acls.CreateACLs(t.Context(), grant)
		must(t, err)
	}
	properties := write("source.properties", []byte(strings.Join([]string{
		"security.protocol=SASL_SSL", "sasl.mechanism=SCRAM-SHA-512",
		"sasl.jaas.config=" + login + ` username="link" password="secret";`,
		"ssl.truststore.password=trust", "ssl.truststore.location=" + write("trust.p12", ca.TrustPKCS12("trust")),
	}, "\n")))
	return c, []string{"--source", strings.Join(secured, ","), "--source-config", properties}
}

// move is the applications that move from one cluster to the other.
type move struct {
	*testing.T
	dir  string
	read map[string][]string // the lines that each group has read

	mu    sync.Mutex
	lines map[string]bool // those that were acknowledged
}

func (m *move) client(addrs []string, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(addrs...), kgo.Dialer(dialRetriable),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.UnknownTopicRetries(-1), kgo.ProducerLinger(0))...)
	must(m.T, err)
	m.Cleanup(client.Close)
	return client
}

func (m *move) createTopics(addrs []string) {
	for topic, settings := range map[string]map[string]*string{
		linesTopic: {"remote.storage.enable": new("true"), "local.retention.ms": new("1000")}, countsTopic: nil,
	} {
		_, err := kadm.NewClient(m.client(addrs)).CreateTopic(m.Context(), partitions, 3, settings, topic)
		must(m.T, err)
	}
}

// startWriting writes lines that each have a word of their own, and two that other lines have too.
func (m *move) startWriting(addrs []string) (stop func()) {
	client := m.client(addrs, kgo.DefaultProduceTopic(linesTopic))
	ctx, cancel := context.WithCancel(m.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
			i := m.lineCount()
			line := fmt.Sprintf("line%d word%d word%d", i, i%7, i%30)
			if err := client.ProduceSync(m.Context(), kgo.KeyStringRecord(line, line)).FirstErr(); err != nil {
				m.Errorf("writing %q: %v", line, err)
				return
			}
			m.mu.Lock()
			m.lines[line] = true
			m.mu.Unlock()
		}
	})
	stop = func() {
		cancel()
		writer.Wait()
	}
	m.Cleanup(stop)
	return stop
}

func (m *move) lineCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.lines)
}

// eventually waits until check succeeds. It gives up at once if the writer has failed.
func (m *move) eventually(check func() error) {
	m.Helper()
	harness.Eventually(m.T, stepTimeout, time.Second, func() error {
		if m.Failed() {
			m.FailNow()
		}
		return check()
	})
}

func (m *move) awaitMoreLines(n int) {
	want := m.lineCount() + n
	m.eventually(func() error {
		return harness.Expect(m.lineCount() >= want, "%d lines were written, want %d", m.lineCount(), want)
	})
}

// awaitTiering waits until the source has the first lines only in its remote tier, and the word count has output.
func (m *move) awaitTiering(addrs []string) {
	client := kadm.NewClient(m.client(addrs))
	m.eventually(func() error {
		local, _ := client.ListLocalLogStartOffsets(m.Context(), linesTopic) // an error leaves the offset at 0
		counted, _ := client.ListCommittedOffsets(m.Context(), countsTopic)
		start, output := local[linesTopic][0].Offset, counted[countsTopic][0].Offset
		return harness.Expect(start > 0 && output > 0, "the local log starts at %d, and the output ends at %d", start, output)
	})
}

// startWordCount starts Kafka Streams with exactly_once_v2 and no local state.
func (m *move) startWordCount(addrs []string, name string) *harness.Process {
	app := filepath.Join("..", "apps", "streams")
	classes, err := reference.Programs(m.Context(), filepath.Join(app, "pom.xml"), filepath.Join(m.dir, "classes"),
		filepath.Join(app, "StreamsApp.java"))
	must(m.T, err)
	script, err := reference.Script()
	must(m.T, err)
	process, err := harness.StartProcess(exec.Command(script, "java", "-Djava.io.tmpdir="+m.dir, "-cp", classes,
		"StreamsApp", strings.Join(addrs, ","), "count", linesTopic, countsTopic, filepath.Join(m.dir, name),
		"exactly_once_v2"), filepath.Join(m.dir, name+".log"))
	must(m.T, err)
	m.Cleanup(process.Kill)
	return process
}

func (m *move) stopWordCount(process *harness.Process) {
	if err := process.Stop(stepTimeout); !reference.StoppedCleanly(err) {
		must(m.T, err)
	}
}

// readInGroups lets a Java, a librdkafka and a Go consumer each read n lines, and commit.
func (m *move) readInGroups(addrs []string, n int) {
	ctx, cancel := context.WithTimeout(m.Context(), stepTimeout)
	defer cancel()
	servers, count := strings.Join(addrs, ","), strconv.Itoa(n)
	add := func(group, output string) {
		m.read[group] = append(m.read[group], strings.Split(strings.TrimSpace(output), "\n")...)
	}
	java, err := reference.Run(ctx, "tool", "ConsoleConsumer", "--bootstrap-server", servers, "--topic", linesTopic,
		"--group", "java", "--from-beginning", "--max-messages", count)
	must(m.T, err)
	add("java", java)

	kcat, err := exec.CommandContext(ctx, "kcat", "-q", "-b", servers, "-X", "auto.offset.reset=earliest", "-c", count,
		"-G", "librdkafka", linesTopic).Output()
	must(m.T, err)
	add("librdkafka", string(kcat))

	member, err := consumer.New(consumer.Options{
		BootstrapServers: addrs, GroupID: "go", Topics: []string{linesTopic}, Reset: consumer.ResetEarliest,
		DisableAutoCommit: true,
	})
	must(m.T, err)
	defer member.Close(ctx)
	var records []*consumer.Record
	for record, err := range member.Records(ctx) {
		must(m.T, err)
		add("go", string(record.Value))
		records = append(records, record)
		if len(records) == n {
			break
		}
	}
	must(m.T, member.CommitRecords(ctx, records...))
}

// readTopic returns the records and transaction markers of each partition, up to its present end.
func (m *move) readTopic(topic string, addrs []string, isolation kgo.IsolationLevel) map[int32][]*kgo.Record {
	ctx, cancel := context.WithTimeout(m.Context(), stepTimeout)
	defer cancel()
	client := m.client(addrs, kgo.ConsumeTopics(topic), kgo.KeepControlRecords(), kgo.FetchIsolationLevel(isolation))
	defer client.Close()
	starts, err := kadm.NewClient(client).ListStartOffsets(ctx, topic)
	must(m.T, err)
	ends, err := kadm.NewClient(client).ListCommittedOffsets(ctx, topic)
	must(m.T, err)
	must(m.T, ends.Error())
	unfinished := ends[topic]
	maps.DeleteFunc(unfinished, func(p int32, end kadm.ListedOffset) bool { return end.Offset == starts[topic][p].Offset })
	records := map[int32][]*kgo.Record{}
	for len(unfinished) > 0 {
		fetches := client.PollFetches(ctx)
		must(m.T, fetches.Err())
		for r := range fetches.RecordsAll() {
			records[r.Partition] = append(records[r.Partition], r)
			if r.Offset+1 >= unfinished[r.Partition].Offset {
				delete(unfinished, r.Partition)
			}
		}
	}
	return records
}

// compareTopic requires identical logs, and of a compacted topic the same latest committed record for each key.
func (m *move) compareTopic(topic string, source, destination []string) {
	describe := func(addrs []string) map[string]string {
		isolation := kgo.ReadUncommitted()
		if topic == changelogTopic {
			isolation = kgo.ReadCommitted()
		}
		described := map[string]string{}
		for partition, records := range m.readTopic(topic, addrs, isolation) {
			for _, r := range records {
				text := fmt.Sprintf("offset %d in epoch %d by producer %d/%d at %d with attributes %v: %q=%q", r.Offset,
					r.LeaderEpoch, r.ProducerID, r.ProducerEpoch, r.Timestamp.UnixMilli(), r.Attrs, r.Key, r.Value)
				switch {
				case topic != changelogTopic:
					described[fmt.Sprintf("offset %d of partition %d", r.Offset, partition)] = text
				case !r.Attrs.IsControl():
					described["the key "+string(r.Key)] = text
				}
			}
		}
		return described
	}
	want, got := describe(source), describe(destination)
	for where, text := range want {
		if got[where] != text {
			m.Fatalf("%s has at %s: %q, want %q", topic, where, got[where], text)
		}
	}
	if len(got) != len(want) {
		m.Fatalf("%s has %d records, want %d", topic, len(got), len(want))
	}
	m.Logf("%s has the same %d records in both clusters", topic, len(got))
}

// awaitWordCounts waits until every word has its exact count. A line that is lost or repeated changes three of them.
func (m *move) awaitWordCounts(addrs []string) {
	want := map[string]int{}
	for line := range m.lines {
		for word := range strings.FieldsSeq(line) {
			want[word]++
		}
	}
	m.eventually(func() error {
		got := map[string]int{}
		for _, records := range m.readTopic(countsTopic, addrs, kgo.ReadCommitted()) {
			for _, r := range records {
				if !r.Attrs.IsControl() {
					got[string(r.Key)], _ = strconv.Atoi(string(r.Value))
				}
			}
		}
		for word, count := range want {
			if got[word] != count {
				return fmt.Errorf("%s was counted %d times, want %d", word, got[word], count)
			}
		}
		return nil
	})
}

// franz-go holds mutexes while it waits for the network, which would stop virtual time. This tag replaces them.
//go:build synctests

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// P14: whenever clients that can reach a broker have failed or stalled for a minute, doctor is not green. It never blames a
// healthy broker, and ordinary operations end with no finding. Each incident gives one notification, and an ordinary operation none.
//
// The clients are franz-go's, and the test learns of their suffering only from them. Each seed stages one incident, on a
// broker that changes with each round through the list. SEED is the first seed and SEEDS their number.
func TestDoctorSim(t *testing.T) {
	first := number("SEED", 1)
	for seed := first; seed < first+number("SEEDS", len(incidents)); seed++ {
		in, victim := incidents[seed%len(incidents)], 1+(seed+seed/len(incidents))%hostCount
		t.Run(fmt.Sprintf("%d %s %d", seed, in.name, victim), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { newStage(t, uint64(seed), victim).play(in) })
		})
	}
}

// The brokers answer doctor at different moments, between which a crashing one goes down or comes back.
func TestDoctorSimNamesACrashingBrokerAtEveryMomentOfItsRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newStage(t, 1, hostCount)
		in := incidents[slices.IndexFunc(incidents, func(in incident) bool { return in.name == "a broker keeps crashing" })]
		in.begin(s)
		time.Sleep(63*time.Second - 200*time.Millisecond) // just before a crash
		var checks sync.WaitGroup
		reports := make([]rules.Report, 60)
		for i := range reports {
			checks.Go(func() { reports[i] = s.check() })
			time.Sleep(50 * time.Millisecond)
		}
		checks.Wait()
		for _, report := range reports {
			s.checkCause(in, report)
		}
	})
}

// incident is something that happens to a healthy cluster under load.
type incident struct {
	name  string
	begin func(*stage)
	// want has the checks of which one must be a cause after a minute, and words what its text must contain. If want is
	// empty, the incident is an ordinary operation: begin runs all of it, and doctor must then find nothing.
	want  []string
	words []string
}

var incidents = []incident{
	{name: "nothing happens", begin: func(*stage) { time.Sleep(90 * time.Second) }},
	{name: "a rolling restart", begin: func(s *stage) {
		for _, h := range s.w.hosts {
			h.stop(2 * time.Second)
			s.await(rules.Options{InSync: true, Brokers: hostCount})
		}
		time.Sleep(30 * time.Second) // until the preferred leaders are elected
	}},
	{name: "consumers are added and replaced", begin: func(s *stage) {
		var added []*kgo.Client
		for range 4 {
			added = append(added, s.consume("billing", nil))
			time.Sleep(5 * time.Second)
		}
		for _, old := range added {
			old.Close()
			s.consume("billing", nil)
			time.Sleep(5 * time.Second)
		}
	}},
	{name: "one crash", begin: func(s *stage) {
		s.host().crash(s.host().now(), vfs.LoseNothing, false, 5*time.Second)
		time.Sleep(time.Minute)
	}},

	{"a broker stays down", func(s *stage) {
		s.host().crash(s.host().now(), vfs.LoseNothing, false, time.Hour)
	}, []string{rules.BrokerDown}, []string{"broker VICTIM is down"}},
	{"a broker keeps crashing", func(s *stage) {
		s.every(9*time.Second, func() { s.host().crash(s.host().now(), vfs.LoseNothing, false, time.Second) })
	}, []string{rules.BrokerCrashing}, []string{"broker VICTIM keeps crashing"}},
	{"two brokers cannot reach each other", func(s *stage) {
		// Neither is the active controller, which would fence the other.
		s.faulty = s.standbys()[:2]
		s.w.net.Block(int(s.faulty[0]), int(s.faulty[1]))
	}, []string{rules.LinkBroken}, []string{"cannot reach"}},
	{"a broker is cut off from the other nodes", func(s *stage) {
		for id := 1; id <= hostCount; id++ {
			if id != s.victim {
				s.w.net.Block(s.victim, id)
				s.w.net.Block(id, s.victim)
			}
		}
	}, []string{rules.BrokerIsolated}, []string{"broker VICTIM"}},
	{"the quorum loses its majority", func(s *stage) {
		s.faulty = []int32{1, 2}
		for _, h := range s.w.hosts[:2] {
			h.crash(h.now(), vfs.LoseNothing, false, time.Hour)
		}
	}, []string{rules.NoController}, nil},
	{"a follower is slow", func(s *stage) {
		s.host().now().lagging.Store(int64(1500 * time.Millisecond))
	}, []string{rules.ReplicationSlow}, []string{"broker VICTIM"}},
	{"a log directory fails", func(s *stage) {
		s.host().now().broken.Store(&brokenDisk{part: "/d1/", kind: vfs.OpAny, err: syscall.EIO})
	}, []string{rules.DiskOffline}, []string{"broker VICTIM"}},
	{"a disk stalls", func(s *stage) {
		s.host().now().sicken("/d1", 0)
	}, []string{rules.DiskSlow}, []string{"a disk of broker VICTIM has stalled", "/d1", "broker VICTIM is demoted"}},
	{"a replication throttle is forgotten", func(s *stage) {
		s.setTopic("orders", "leader.replication.throttled.replicas", "*")
		s.setBrokers("leader.replication.throttled.rate", "1")
		s.host().stop(20 * time.Second)
	}, []string{rules.ReplicationThrottled}, []string{"replicas on broker VICTIM", "leader.replication.throttled.rate"}},

	{"writes are too large", func(s *stage) {
		s.faulty = nil
		s.setTopic("orders", "max.message.bytes", "100")
	}, []string{rules.RequestsFailing}, []string{"client orders-writer", "topic orders", "max.message.bytes 100"}},
	{"a compacted topic gets records without a key", func(s *stage) {
		s.faulty = nil
		s.setTopic("orders", "cleanup.policy", "compact")
	}, []string{rules.RequestsFailing}, []string{"INVALID_RECORD", "topic orders"}},
	{"a topic is deleted under its producer", func(s *stage) {
		s.faulty = nil
		_, err := s.admin.DeleteTopic(s.ctx, "single")
		s.must(err)
	}, []string{rules.RequestsFailing}, []string{"client single-writer", "UNKNOWN_TOPIC"}},
	{"a quota is far too low", func(s *stage) {
		s.faulty = nil
		_, err := s.admin.AlterClientQuotas(s.ctx, []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new("orders-writer")}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 10}},
		}})
		s.must(err)
	}, []string{rules.ClientsThrottled}, []string{"client orders-writer", "producer_byte_rate=10"}},
	{"a consumer has an invalid session timeout", func(s *stage) {
		s.faulty = nil
		s.consume("hasty", nil, kgo.SessionTimeout(500*time.Millisecond), kgo.HeartbeatInterval(100*time.Millisecond))
	}, []string{rules.RequestsFailing}, []string{"group hasty", "session.timeout.ms"}},
	{"a consumer stops reading, and stays in its group", func(s *stage) {
		s.faulty = nil
		s.reader.PauseFetchTopics("orders")
	}, []string{rules.GroupStalled}, []string{"billing", "billing-reader"}},
	{"two producers share a transactional id", func(s *stage) {
		s.faulty = nil
		s.transact()
	}, []string{rules.RequestsFailing}, []string{"transactional id payments"}},
}

// stage is a cluster with clients that report their progress.
type stage struct {
	t      *testing.T
	w      *world
	ctx    context.Context
	victim int
	faulty []int32 // the brokers that doctor may blame
	client *kgo.Client
	admin  *kadm.Client
	reader *kgo.Client // the first member of the group billing

	running       sync.WaitGroup
	mu            sync.Mutex
	clients       []*kgo.Client
	notifications []notify.Message
	// progress has the time of the last success of each activity, such as the writes to one partition.
	progress map[string]time.Time
}

const stagePartitions = hostCount

func newStage(t *testing.T, seed uint64, victim int) *stage {
	w := newWorld(scenario{seed: seed, lossless: true, classicMembers: -1, settings: []string{
		"offsets.topic.replication.factor=4", "transaction.state.log.replication.factor=4", "log.cleaner.enable=true",
		"doctor.interval.ms=20000", "notify.webhook.url=http://" + webhookAddress,
	}})
	ctx, cancel := context.WithCancel(context.Background())
	s := &stage{t: t, w: w, ctx: ctx, victim: victim, faulty: []int32{int32(victim)}, progress: map[string]time.Time{}}
	t.Cleanup(func() {
		cancel()
		for _, client := range s.clients {
			s.running.Go(client.Close)
		}
		s.running.Wait()
		w.end()
		if t.Failed() {
			t.Logf("trace: %s", save(t, fmt.Sprint("doctor-", seed), []byte(w.lines.dump())))
		}
	})
	for _, h := range w.hosts {
		h.start()
	}
	s.must(within(time.Minute, w.nodesReady))
	s.serveWebhook()
	s.client = s.connect("operator")
	s.admin = kadm.NewClient(s.client)
	for topic, replicas := range map[string]int16{"orders": hostCount, "single": 1} {
		settings := map[string]*string{"min.insync.replicas": new(fmt.Sprint(min(replicas, 2)))}
		_, err := s.admin.CreateTopic(ctx, stagePartitions, replicas, settings, topic)
		s.must(err)
		s.produce(topic)
	}
	s.reader = s.consume("billing", s.succeed)
	s.transact()
	time.Sleep(20 * time.Second)
	s.await(rules.Options{})
	return s
}

func (s *stage) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *stage) host() *host { return s.w.hosts[s.victim-1] }

// standbys returns the brokers that are not the active controller.
func (s *stage) standbys() (ids []int32) {
	for _, h := range s.w.hosts {
		if h.id > s.w.controllers || !h.node().Quorum().Status().Active {
			ids = append(ids, int32(h.id))
		}
	}
	return ids
}

func (s *stage) setTopic(topic, name, value string) {
	altered, err := s.admin.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Name: name, Value: &value}}, topic)
	s.must(err)
	s.must(altered[0].Err)
}

func (s *stage) setBrokers(name, value string) {
	altered, err := s.admin.AlterBrokerConfigs(s.ctx, []kadm.AlterConfig{{Name: name, Value: &value}}, 1, 2, 3, 4)
	s.must(err)
	s.must(altered[0].Err)
}

func (s *stage) newClient(id string, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.ClientID(id), kgo.Dialer(s.w.net.Attach(clientHost).Dial),
		kgo.SeedBrokers("n1:9092", "n2:9092", "n3:9092", "n4:9092"), kgo.MetadataMinAge(time.Second),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.DisableClientMetrics())...)
	if err != nil {
		panic(err) // the options are constant
	}
	return client
}

// connect returns a client that is closed at the end.
func (s *stage) connect(id string, options ...kgo.Opt) *kgo.Client {
	client := s.newClient(id, options...)
	s.clients = append(s.clients, client)
	return client
}

// every calls f until the end, with a pause between the calls.
func (s *stage) every(pause time.Duration, f func()) {
	s.running.Go(func() {
		for f(); sleep(s.ctx, pause); {
			f()
		}
	})
}

func (s *stage) succeed(activity string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progress[activity] = time.Now()
}

// suffering returns the activities that have had no success for a minute.
func (s *stage) suffering() (stalled []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for activity, last := range s.progress {
		if time.Since(last) >= time.Minute {
			stalled = append(stalled, activity)
		}
	}
	return stalled
}

// produce writes to each partition of a topic once a second.
func (s *stage) produce(topic string) {
	client := s.connect(topic+"-writer", kgo.RecordPartitioner(kgo.ManualPartitioner()))
	s.every(time.Second, func() {
		for partition := range int32(stagePartitions) {
			r := &kgo.Record{Topic: topic, Partition: partition, Value: make([]byte, 200)}
			client.TryProduce(s.ctx, r, func(_ *kgo.Record, err error) {
				if err == nil {
					s.succeed(fmt.Sprintf("writing to %s-%d", topic, partition))
				}
			})
		}
	})
}

// consume starts a member of a group, which passes what it reads to progress unless that is nil.
func (s *stage) consume(group string, progress func(string), options ...kgo.Opt) *kgo.Client {
	client := s.connect(group+"-reader", append(options, kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"))...)
	s.running.Go(func() {
		for fetches := (kgo.Fetches{}); !fetches.IsClientClosed() && sleep(s.ctx, time.Second); {
			if fetches = client.PollFetches(s.ctx); progress != nil && fetches.NumRecords() > 0 {
				progress("reading in group " + group)
			}
		}
	})
	return client
}

// transact starts an application that commits a transaction every two seconds, and restarts after any error.
func (s *stage) transact() {
	s.running.Go(func() {
		for sleep(s.ctx, time.Second) {
			client := s.newClient("payer", kgo.TransactionalID("payments"), kgo.DefaultProduceTopic("orders"))
			stop := context.AfterFunc(s.ctx, client.Close)
			for s.commit(client) == nil && sleep(s.ctx, 2*time.Second) {
				s.succeed("committing transactions")
			}
			if stop() {
				client.Close()
			}
		}
	})
}

func (s *stage) commit(client *kgo.Client) error {
	if err := client.BeginTransaction(); err != nil {
		return err
	}
	if err := client.ProduceSync(s.ctx, kgo.KeyStringRecord("key", "value")).FirstErr(); err != nil {
		return err
	}
	return client.EndTransaction(s.ctx, kgo.TryCommit)
}

func (s *stage) check() rules.Report {
	s.t.Helper()
	diagnosis, err := report.Check(s.ctx, s.client, rules.Options{})
	s.must(err)
	return diagnosis
}

func (s *stage) await(o rules.Options) {
	s.t.Helper()
	diagnosis, err := report.Await(s.ctx, s.client, o, time.Minute, func(rules.Report, error) {})
	if err != nil || !diagnosis.Healthy() {
		s.t.Fatalf("want a healthy cluster, got %v %+v", err, diagnosis)
	}
}

func (s *stage) play(in incident) {
	defer s.checkNotifications(in, time.Now())
	in.begin(s)
	if in.want == nil {
		if report := s.check(); !report.Healthy() {
			s.t.Errorf("want no finding after an ordinary operation, got %+v", report)
		}
		return
	}
	var report rules.Report
	for range 9 {
		time.Sleep(10 * time.Second)
		stalled := s.suffering()
		if report = s.check(); len(report.Findings) == 0 && len(stalled) > 0 {
			s.t.Errorf("P14: want a finding, because %q have failed for a minute; got %+v", stalled, report)
		}
		s.must(s.checkBlame(report))
	}
	s.checkCause(in, report)
	s.t.Log(summaries(report.Problems()))
}

// checkBlame returns an error if a cause names a broker that the incident has not touched.
func (s *stage) checkBlame(report rules.Report) (err error) {
	for _, p := range report.Problems() {
		// Slow requests name the broker at which they wait, and say that what they wait for is unknown.
		blames := p.Check != rules.RequestsSlow
		if blames && slices.ContainsFunc(p.Nodes, func(id int32) bool { return !slices.Contains(s.faulty, id) }) {
			err = errors.Join(err, fmt.Errorf("only the brokers %v are faulty, but doctor reports %+v", s.faulty, p.Finding))
		}
	}
	return err
}

// checkCause checks that the report names the incident, and has everything else as its consequence.
func (s *stage) checkCause(in incident, report rules.Report) {
	problems := report.Problems()
	if len(problems) == 0 || slices.ContainsFunc(problems, func(p rules.Problem) bool { return !slices.Contains(in.want, p.Check) }) {
		s.t.Fatalf("want only %q as a cause, got %s", in.want, summaries(problems))
	}
	for _, word := range in.words {
		if word = strings.ReplaceAll(word, "VICTIM", fmt.Sprint(s.victim)); !strings.Contains(fmt.Sprint(problems), word) {
			s.t.Errorf("want %q in %+v", word, problems)
		}
	}
}

func summaries(problems []rules.Problem) (text string) {
	for _, p := range problems {
		text += fmt.Sprintf("\n%s [%s] %q", p.Summary, p.Check, p.Evidence)
		for _, f := range p.Consequences {
			text += fmt.Sprintf("\n    %s [%s]", f.Summary, f.Check)
		}
	}
	return text
}

package mirror

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// The benchmarks in this file have the network of wan_test.go between the two clusters.

// site is a broker that its own clients reach directly, and the other site only at distantAddr.
type site struct {
	*broker
	distantAddr string
}

func startSite(b *testing.B, settings ...string) site {
	server, listening := harness.NewServer(b, b.TempDir()), harness.FreeAddr(b)
	distantAddr := wanProxy(b, listening)
	server.Settings = append(settings,
		fmt.Sprintf("listeners=PLAINTEXT://%s,WAN://%s,CONTROLLER://%s", server.Addr, listening, server.ControllerAddr),
		fmt.Sprintf("advertised.listeners=PLAINTEXT://%s,WAN://%s", server.Addr, distantAddr),
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,WAN:PLAINTEXT,CONTROLLER:PLAINTEXT",
		"inter.broker.listener.name=PLAINTEXT")
	return site{runBroker(b, server), distantAddr}
}

// startSites returns a source with records in the topic, and a destination whose link has just been created.
func startSites(b *testing.B, partitions int32, records int, sourceSettings ...string) (source, destination site) {
	source, destination = startSite(b, sourceSettings...), startSite(b)
	source.createTopic(partitions)
	source.fill(records)
	syscall.Sync() // or a measurement would include writing the source's records to the disk
	destination.follow(source.distantAddr)
	return source, destination
}

// pointAge returns the age of the link's restore point, which is negative if there is none.
func (s site) pointAge() time.Duration {
	mirrors, err := mirror.Describe(s.b.Context(), s.client, extension.MirrorQuery{Link: link})
	check(s.b, err)
	if point := mirrors.Links[0].Point; point != nil {
		return time.Duration(point.AgeMs) * time.Millisecond
	}
	return -1
}

// awaitPoints waits until the link completes restore points, or has ceased to.
func (s site) awaitPoints(wantCurrent bool) {
	const current = 3 * time.Second
	harness.Eventually(s.b, timeout, 100*time.Millisecond, func() error {
		age := s.pointAge()
		return harness.Expect(age >= 0 && (age < current) == wantCurrent, "the restore point is %v old", age)
	})
}

// produceSteadily writes 1,000 records a second, and returns how long each took. The schedule does not wait for
// responses, so a pause of the broker counts for every record that falls into it.
func produceSteadily(ctx context.Context, b *testing.B, producer *kgo.Client, duration time.Duration) []time.Duration {
	const interval = time.Millisecond
	latencies, value := make([]time.Duration, duration/interval), make([]byte, recordBytes)
	var pending sync.WaitGroup
	began := time.Now()
	for i := range latencies {
		if !chans.Sleep(ctx, time.Until(began.Add(time.Duration(i)*interval))) {
			break
		}
		sentAt := time.Now()
		pending.Add(1)
		producer.Produce(ctx, kgo.SliceRecord(value), func(_ *kgo.Record, err error) {
			defer pending.Done()
			latencies[i] = time.Since(sentAt)
			if err != nil && ctx.Err() == nil {
				b.Error(err)
			}
		})
	}
	pending.Wait()
	return latencies
}

func percentile(values []time.Duration, percent int) time.Duration {
	return slices.Sorted(slices.Values(values))[(len(values)-1)*percent/100]
}

func BenchmarkDistantPartition(b *testing.B) {
	plain := plainStreamRate(b)
	_, destination := startSites(b, 1, backlogRecords)
	copiedBefore := destination.awaitRecords(backlogRecords / 20) // the size of the responses has adapted by then
	began := time.Now()
	copied := float64((destination.awaitRecords(backlogRecords) - copiedBefore) * recordBytes)
	rate := copied / 1e6 / time.Since(began).Seconds()
	b.Logf("one partition: %.0f MB/s, and %.0f MB/s for a plain stream: %.2f times (target: at least 0.7)", rate, plain, rate/plain)
}

func BenchmarkDistantRestorePoint(b *testing.B) {
	const duration = 30 * time.Second
	source, destination := startSites(b, backlogPartitions, 1)
	destination.awaitPoints(true)
	producer := source.connect(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerLinger(0))
	ctx, cancel := context.WithTimeout(b.Context(), duration)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	writing.Go(func() { produceSteadily(ctx, b, producer, duration) })
	var ages []time.Duration
	for chans.Sleep(ctx, 50*time.Millisecond) {
		ages = append(ages, destination.pointAge())
	}
	if slices.Min(ages) < 0 {
		b.Fatal("the link was without a restore point, want one at all times")
	}
	b.Logf("age of the restore point at 1,000 records/s: median %v, at most %v (target: under 2s)",
		percentile(ages, 50), slices.Max(ages))
}

// BenchmarkDistantPointCost turns the restore points off and on with an ACL, so that the link copies records throughout.
func BenchmarkDistantPointCost(b *testing.B) {
	const pairs, duration = 3, 15 * time.Second
	source, destination := startSites(b, backlogPartitions, 1,
		"authorizer.class.name="+config.StandardAuthorizer, "allow.everyone.if.no.acl.found=true")
	acls := kadm.NewClient(source.client)
	onCluster := func() *kadm.ACLBuilder { return kadm.NewACLs().Clusters().ResourcePatternType(kadm.ACLPatternLiteral) }
	_, err := acls.CreateACLs(b.Context(), onCluster().Allow("User:*").AllowHosts("*").Operations(kadm.OpAll))
	check(b, err)
	denial := onCluster().Deny("User:*").DenyHosts("*").Operations(kadm.OpDescribe)
	// A point also reads the state of the group coordinators.
	offsets := kadm.Offsets{}
	offsets.AddOffset(topic, 0, 0, -1)
	harness.Eventually(b, timeout, 100*time.Millisecond, func() error { return acls.CommitAllOffsets(b.Context(), "billing", offsets) })
	producer := source.connect(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerLinger(0))
	produceSteadily(b.Context(), b, producer, 2*time.Second) // to warm up
	var with, without []time.Duration
	for range pairs {
		destination.awaitPoints(true)
		with = append(with, produceSteadily(b.Context(), b, producer, duration)...)
		_, err = acls.CreateACLs(b.Context(), denial)
		check(b, err)
		destination.awaitPoints(false)
		without = append(without, produceSteadily(b.Context(), b, producer, duration)...)
		_, err = acls.DeleteACLs(b.Context(), denial)
		check(b, err)
	}
	raised, base := percentile(with, 99), percentile(without, 99)
	b.Logf("produce p99 at the source: %v, and %v without restore points: %.2f times (target: under 1.2)", raised, base,
		float64(raised)/float64(base))
}

// BenchmarkDistantSwitchover runs the command at the destination's site.
func BenchmarkDistantSwitchover(b *testing.B) {
	const partitions, records = 1000, 10_000
	_, destination := startSites(b, partitions, records)
	destination.awaitRecords(records)
	destination.awaitPoints(true)
	options := mirror.SwitchoverOptions{Source: connectAsOperator}
	options.Reverse.Bootstrap = []string{destination.distantAddr}
	operator := destination.connect(admin.Software())
	began := time.Now()
	_, err := mirror.SwitchOver(b.Context(), operator, link, options)
	check(b, err)
	switched := time.Since(began)
	destination.fill(partitions)
	b.Logf("switchover of %d partitions: %v (target: under 5s); every partition had a new record after %v", partitions,
		switched, time.Since(began))
}

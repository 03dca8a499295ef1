//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const ridePartitions = 3

// clientLoad is one client library's workload on its own topic: a producer that sends 0, 1, 2, ... round-robin, and a
// single-member group per protocol.
type clientLoad struct {
	name    string
	members map[string]member
	end     func() (acknowledged int, err error)
}

func (d *driver) ride(ctx context.Context) (clientLoad, error) {
	r := clientLoad{name: d.label, members: map[string]member{}, end: func() (int, error) {
		a, err := d.roundTrip(ctx, request{Op: "end-stream"})
		return a.Count, err
	}}
	for protocol := range d.protocols {
		join := request{Op: "join", Topic: r.name, Group: r.name + "-" + protocol, Member: protocol,
			Config: map[string]string{
				"group.protocol": protocol, "enable.auto.commit": "true", "auto.commit.interval.ms": "200",
			}}
		if _, err := d.call(ctx, join); err != nil {
			return r, err
		}
		r.members[protocol] = driverMember{d, protocol}
	}
	_, err := d.call(ctx, request{Op: "stream", Topic: r.name, Count: ridePartitions})
	return r, err
}

// dialRetriable reports a refused connection as a closed one, which franz-go retries. Otherwise franz-go abandons its
// session if two consecutive FindCoordinator attempts hit a dead node, once as a broker and once as a seed.
func dialRetriable(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = &net.OpError{Op: "dial", Net: network, Err: net.ErrClosed}
	}
	return conn, err
}

func (f franz) ride(ctx context.Context) (clientLoad, error) {
	m, err := f.joinWith(f.name(), f.name(), "classic", kgo.Dialer(dialRetriable))
	if err != nil {
		return clientLoad{}, err
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(f.addr), kgo.DefaultProduceTopic(f.name()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return clientLoad{}, err
	}
	sending, stop := context.WithCancel(ctx)
	var sender sync.WaitGroup
	var outcome kgo.FirstErrPromise
	sent := 0
	sender.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); sending.Err() == nil; <-tick {
			cl.Produce(ctx, &kgo.Record{
				Partition: int32(sent % ridePartitions), Value: fmt.Append(nil, sent),
			}, outcome.Promise())
			sent++
		}
	})
	return clientLoad{name: f.name(), members: map[string]member{"classic": m}, end: func() (int, error) {
		stop()
		sender.Wait()
		err := cl.Flush(ctx)
		cl.Close()
		return sent, errors.Join(err, outcome.Err())
	}}, nil
}

// numbered returns a member's position in each partition, or an error for the first out-of-sequence record.
func numbered(m member) (next [ridePartitions]int64, err error) {
	records, err := m.records()
	for _, r := range records {
		if want := next[r.Partition]; r.Offset != want ||
			string(r.Value) != fmt.Sprint(want*ridePartitions+int64(r.Partition)) {
			return next, fmt.Errorf("partition %d: record %s at offset %d, where offset %d is next", r.Partition,
				r.Value, r.Offset, want)
		}
		next[r.Partition]++
	}
	return next, err
}

// reaches waits until every member has read each partition up to an offset.
func (r clientLoad) reaches(ctx context.Context, end func(partition int) int64) error {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	for protocol, m := range r.members {
		var wrong error
		late := eventually(ctx, func() error {
			var next [ridePartitions]int64
			next, wrong = numbered(m)
			for p := range next {
				if wrong == nil && next[p] < end(p) {
					return fmt.Errorf("partition %d is read to %d of %d", p, next[p], end(p))
				}
			}
			return nil
		})
		if err := errors.Join(late, wrong); err != nil {
			return fmt.Errorf("%s, %s protocol: %w", r.name, protocol, err)
		}
	}
	return nil
}

// finish stops the producer and checks that the members consumed exactly the acknowledged records.
func (r clientLoad) finish(ctx context.Context) (int, error) {
	count, err := r.end()
	err = errors.Join(err, r.reaches(ctx, func(p int) int64 {
		return int64((count + ridePartitions - 1 - p) / ridePartitions)
	}))
	for protocol, m := range r.members {
		if records, left := m.leave(); left != nil || len(records) != count {
			err = errors.Join(err, fmt.Errorf("%s protocol: %d records of %d: %v", protocol, len(records), count, left))
		}
	}
	return count, err
}

// ride is three nodes and the clients on them.
type ride struct {
	*testing.T
	ctx       context.Context
	bootstrap string
	admin     *kadm.Client
	riders    []clientLoad
}

func (x *ride) must(err error) {
	x.Helper()
	if err != nil {
		x.Fatal(err)
	}
}

func (x *ride) stele(args ...string) {
	x.Helper()
	path, err := harness.Binary()
	x.must(err)
	if out, err := exec.CommandContext(x.ctx, path,
		append(args, "--bootstrap-server", x.bootstrap)...).CombinedOutput(); err != nil {
		x.Fatalf("stele %v: %v\n%s", args, err, out)
	}
}

// flows waits until records that are written from now on have reached every member, in every partition.
func (x *ride) flows(after string) {
	x.Helper()
	began := time.Now()
	var ends kadm.ListedOffsets
	x.must(eventually(x.ctx, func() (err error) {
		ends, err = x.admin.ListEndOffsets(x.ctx)
		return errors.Join(err, ends.Error())
	}))
	for _, r := range x.riders {
		x.must(r.reaches(x.ctx, func(p int) int64 { return ends[r.name][int32(p)].Offset + 3 }))
	}
	x.Logf("%s: all clients go on within %v", after, time.Since(began).Round(time.Millisecond))
}

// restart starts a node and waits until all replicas are in sync.
func (x *ride) restart(n *stele) {
	x.Helper()
	x.must(n.Start(x.ctx))
	x.must(eventually(x.ctx, func() error {
		md, err := x.admin.Metadata(x.ctx)
		md.Topics.EachPartition(func(p kadm.PartitionDetail) {
			if len(p.ISR) < len(p.Replicas) {
				err = fmt.Errorf("%s-%d: in sync are %v", p.Topic, p.Partition, p.ISR)
			}
		})
		return err
	}))
}

// TestClientsRideThrough: Java, librdkafka and franz-go clients with default retries survive a rolling restart,
// elections, kill -9, and reassignment of all partitions, including the coordinators'. They see no error and consume
// every record once, in order. dialRetriable is the only change to the defaults.
func TestClientsRideThrough(t *testing.T) {
	if onKafka() {
		t.Skip("three nodes of Stele")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Minute)
	defer cancel()
	nodes, bootstrap := newTrio(t, ctx)
	x := &ride{T: t, ctx: ctx, bootstrap: bootstrap}
	var err error
	x.admin, err = kadm.NewOptClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.MetadataMinAge(20*time.Millisecond))
	x.must(err)
	defer x.admin.Close()
	java, err := newJava(bootstrap)
	x.must(err)
	defer java.close()
	librdkafka, err := newFromPyPI(bootstrap, "confluent-kafka-pypi", "driver.py", "classic", "consumer")
	x.must(err)
	defer librdkafka.close()
	goClient := franz{nodes[0].Addr()}
	x.stele("topic", "create", java.name(), librdkafka.name(), goClient.name(), "--partitions",
		fmt.Sprint(ridePartitions), "--replication-factor", "3")
	for _, start := range []func(context.Context) (clientLoad, error){java.ride, librdkafka.ride, goClient.ride} {
		r, err := start(ctx)
		x.must(err)
		x.riders = append(x.riders, r)
	}
	x.flows("start")

	for i, n := range nodes {
		x.must(n.Stop())
		x.flows(fmt.Sprintf("node %d stopped", i+1))
		x.restart(n)
	}
	x.stele("partition", "elect", "--all")
	x.flows("preferred leaders elected")
	nodes[1].Kill()
	x.flows("node 2 killed")
	x.restart(nodes[1])
	plan := filepath.Join(t.TempDir(), "plan.json")
	x.stele("partition", "reassign", "plan", "--drain", "1", "--replication-factor", "2", "--throttle", "10MB",
		"--save", plan)
	for _, step := range []string{"execute", "undo"} {
		x.stele("partition", "reassign", step, plan)
		x.flows("reassign " + step)
	}

	for _, r := range x.riders {
		count, err := r.finish(ctx)
		results.add(r.name, "rides-through", err == nil)
		if err != nil {
			t.Errorf("%s: %v", r.name, err)
		}
		t.Logf("%s: %d records acknowledged, read by %d groups", r.name, count, len(r.members))
	}
}

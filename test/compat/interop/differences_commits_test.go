//go:build interop

package interop

import (
	"cmp"
	"context"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// commitAfterTheCoordinatorsReturn pauses clients just before they commit an offset or a transaction, and moves their
// coordinators away and back. Stele then closes the older connections, because a request on them might be late.
func (s *stage) commitAfterTheCoordinatorsReturn(broker string) {
	const topic = "coordinator-returns"
	addr := s.nodes[0].Addr()
	consumers := []*driver{
		must(newGoClient(addr, "sarama-offset", "sarama", "newest")),
		must(newGoClient(addr, "kafka-go-offset", "kafka-go")),
		must(newJavaScript(addr, "platformatic-offset", "platformatic")),
	}
	producers := []*driver{
		must(newGoClient(addr, "sarama-transaction", "sarama", "newest")),
		must(newJavaScript(addr, "platformatic-transaction", "platformatic")),
	}
	s.create(topic, 1)
	s.write(topic, 0, 1)
	s.useCoordinators(topic) // creates the internal topics
	s.moveCoordinators(topic, 1)

	ctx := s.timeoutContext()
	listener := must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer listener.Close()
	s.must(listener.SetDeadline(time.Now().Add(time.Minute)))
	outcomes := map[*driver]chan error{}
	start := func(d *driver, r request) {
		s.t.Cleanup(d.close)
		r.Topic, r.PauseAt = topic, listener.Addr().String()
		outcome := make(chan error, 1)
		outcomes[d] = outcome
		go func() {
			_, err := d.call(ctx, r)
			outcome <- err
		}()
	}
	for _, d := range consumers {
		start(d, request{Op: "group", Group: d.label, Count: 1})
	}
	for _, d := range producers {
		records := []record{{Value: []byte(d.label)}}
		start(d, request{Op: "produce", Codec: "none", Records: records, Transaction: "commit", TransactionalID: d.label})
	}
	var paused []net.Conn
	for range outcomes {
		conn, err := listener.Accept()
		if err != nil {
			s.t.Fatalf("want every client to reach its commit, but only %d did: %v", len(paused), err)
		}
		paused = append(paused, conn)
	}
	s.moveCoordinators(topic, 2)
	s.moveCoordinators(topic, 1)
	for _, conn := range paused {
		s.must(conn.Close())
	}

	for _, d := range producers {
		s.checkResult(broker, d.label, resultOf(<-outcomes[d]))
	}
	for _, d := range consumers {
		result := resultOf(<-outcomes[d])
		committed := must(s.admin.FetchOffsets(ctx, d.label))
		if result == "ok" && committed[topic][0].At != 1 {
			result = "the offset was not committed"
		}
		s.checkResult(broker, d.label, result)
	}
}

// moveCoordinators makes a node the coordinator of all groups and transactions.
func (s *stage) moveCoordinators(probeTopic string, id int32) {
	moves := kadm.AlterPartitionAssignmentsReq{"__consumer_offsets": {0: {id}}, "__transaction_state": {0: {id}}}
	moved, err := s.admin.AlterPartitionAssignments(s.timeoutContext(), moves)
	s.must(cmp.Or(err, moved.Error()))
	s.atEveryBroker("the coordinators to move", func(t kmsg.MetadataResponseTopic) bool {
		return moves[*t.Topic] == nil || t.Partitions[0].Leader == id
	})
	s.useCoordinators(probeTopic)
}

// useCoordinators waits until both coordinators serve requests.
func (s *stage) useCoordinators(probeTopic string) {
	s.commit("probe", probeTopic, 0, -1)
	s.until("a transaction coordinator", func(ctx context.Context) error {
		_, _, err := s.connect(kgo.TransactionalID("probe")).ProducerID(ctx)
		return err
	})
}

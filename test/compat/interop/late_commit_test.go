//go:build interop

package interop

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// The network holds back a producer's first EndTxn. The producer gives up that connection, commits through a new connection, and
// writes the debit of its next transaction. Then the first EndTxn arrives. Kafka commits the debit without the credit
// (KAFKA-17754), which shows that the test stages the fault.
func TestALateEndTxnOfARealClientTearsATransactionOnlyOnKafka(t *testing.T) {
	t.Parallel()
	producers := map[string][]string{
		"java-3.9.1": {must(reference.Script()), "java", "-cp", must(appClasses("java3")), "TwoTransactions"},
		"librdkafka": {must(pythonEnv()) + "/bin/python", "-B", "python/two_transactions.py"},
	}
	for name, start := range map[string]func(*testing.T, ...string) target{"stele": newTarget, "kafka": startKafka} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			listener := must(net.Listen("tcp", "127.0.0.1:0"))
			t.Cleanup(func() { _ = listener.Close() })
			addr := listener.Addr().String()
			node := start(t, "advertised.listeners=PLAINTEXT://"+addr, "transaction.state.log.num.partitions=1")
			relay := &commitRelay{broker: node.Addr()}
			go serveEach(listener, relay.forward)

			for topic, command := range producers {
				t.Run(topic, func(t *testing.T) {
					t.Parallel()
					s := newStage(t, node)
					s.create(topic, 1)
					producer := exec.CommandContext(s.timeoutContext(), command[0], slices.Concat(command[1:], []string{addr, topic})...)
					producer.Stderr = clientLog("late-commit-on-" + name)
					input, output := must(producer.StdinPipe()), must(producer.StdoutPipe())
					s.must(producer.Start())
					if !bufio.NewScanner(output).Scan() {
						t.Fatalf("want the producer to reach its second transaction, but it ended with %v", producer.Wait())
					}
					relay.deliver(t, topic)
					_, isKafka := node.(*reference.Node)
					if isKafka {
						s.awaitCommitMarker(topic)
					}
					s.must(input.Close())
					exit := producer.Wait()

					want := []string{"first", "debit", "credit"}
					if isKafka {
						want = []string{"first", "debit"}
					} else if exit != nil {
						t.Errorf("want the producer to go on, but it ended with %v", exit)
					}
					if got := s.committedValues(s.timeoutContext(), topic); !slices.Equal(got, want) {
						t.Errorf("want the committed records %q, got %q", want, got)
					}
				})
			}
		})
	}
}

// awaitCommitMarker waits for the end of the second transaction. Kafka responds to EndTxn before it writes the marker, and a
// record that arrives in between still joins the transaction.
func (s *stage) awaitCommitMarker(topic string) {
	const twoRecordsAndTheirMarkers = 4
	harness.Until(s.t, "the marker of the late commit", func() bool {
		stable, err := s.admin.ListCommittedOffsets(s.timeoutContext(), topic)
		return err == nil && stable[topic][0].Offset >= twoRecordsAndTheirMarkers
	})
}

// committedValues returns what a read_committed consumer gets from a topic's only partition. It writes a record to find the end.
func (s *stage) committedValues(ctx context.Context, topic string) (values []string) {
	end := s.write(topic, 0, 1)
	reader := s.connect(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	for {
		fetches := reader.PollFetches(ctx)
		s.must(fetches.Err())
		for _, r := range fetches.Records() {
			if r.Offset == end.Offset {
				return values
			}
			values = append(values, string(r.Value))
		}
	}
}

// commitRelay forwards connections to a broker, but holds back the first EndTxn of each transactional ID. Like a kernel that
// retransmits, it keeps that request and its connection to the broker after the client has gone.
type commitRelay struct {
	broker string
	held   sync.Map // heldCommit by transactional ID
}

type heldCommit struct {
	request []byte
	broker  net.Conn
}

func serveEach(listener net.Listener, serve func(net.Conn)) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		go serve(client)
	}
}

// forward passes on one request and its response at a time.
func (r *commitRelay) forward(client net.Conn) {
	defer client.Close()
	broker, err := net.Dial("tcp", r.broker)
	if err != nil {
		return
	}
	for {
		request, err := readWithSize(client)
		if err != nil {
			break
		}
		if r.holds(request, broker) {
			_, _ = io.Copy(io.Discard, client) // until the client's own timeout
			return
		}
		if _, err := broker.Write(request); err != nil {
			break
		}
		response, err := readWithSize(broker)
		if err != nil {
			break
		}
		_, _ = client.Write(response) // after an error, the next read fails too
	}
	_ = broker.Close()
}

// holds keeps the request if it is the first EndTxn of its transactional ID, and reports whether it did.
func (r *commitRelay) holds(request []byte, broker net.Conn) bool {
	header, body, err := wire.DecodeRequestHeader(request[4:], new(wire.Names))
	if err != nil || header.Key != kmsg.EndTxn.Int16() {
		return false
	}
	end := kmsg.EndTxnRequest{Version: header.Version}
	if end.ReadFrom(body) != nil {
		return false
	}
	_, hasEarlier := r.held.LoadOrStore(end.TransactionalID, heldCommit{request, broker})
	return !hasEarlier
}

// deliver sends the held request, and waits until the broker responds or closes the connection.
func (r *commitRelay) deliver(t *testing.T, transactionalID string) {
	value, ok := r.held.Load(transactionalID)
	if !ok {
		t.Fatal("want the relay to hold an EndTxn")
	}
	held := value.(heldCommit)
	defer held.broker.Close()
	_ = held.broker.SetDeadline(time.Now().Add(time.Minute))
	must(held.broker.Write(held.request))
	if _, err := readWithSize(held.broker); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("want the broker to handle the late EndTxn within a minute")
	}
}

// readWithSize returns the next request or response, including the four bytes of its size.
func readWithSize(from net.Conn) ([]byte, error) {
	frame, err := wire.ReadFrame(from, 1<<20)
	if err != nil {
		return nil, err
	}
	return wire.AppendFrame(nil, func(b []byte) []byte { return append(b, frame.B...) }), nil
}

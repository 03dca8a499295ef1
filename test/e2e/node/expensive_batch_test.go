package node

import (
	"encoding/binary"
	"io"
	"net"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
)

// emptyHeaders returns a valid zstd batch whose records have 2^20 empty headers each. A record takes about 100 bytes,
// and some 30 ms to validate.
func emptyHeaders(t *testing.T, records int32) []byte {
	const headers = 1 << 20
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	if err != nil {
		t.Fatal(err)
	}
	defer encoder.Close()
	allHeaders := encoder.EncodeAll(make([]byte, 2*headers), nil) // zstd frames can be concatenated
	var body []byte
	for i := range int64(records) {
		head := binary.AppendVarint([]byte{0, 0}, i)            // attributes, timestamp delta, offset delta
		head = binary.AppendVarint(append(head, 1, 1), headers) // no key, no value
		head = append(binary.AppendVarint(nil, int64(len(head)+2*headers)), head...)
		body = append(encoder.EncodeAll(head, body), allHeaders...)
	}
	return withBody(put32(put32(plain(1, stamp), atCount, records), atLastDelta, records-1), int16(record.Zstd), body)
}

func TestExpensiveBatchesDelayNobodyAndEndWithTheirConnections(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp, doomed := c.createTopic("kept", 1), c.createTopic("doomed", 1)
	c.mustProduce(tp, 0, emptyHeaders(t, 3)) // too expensive for an ordinary turn, and yet stored
	c.wantOffset(tp, stamp, found{0, stamp, 0})

	// Together, these would take minutes. A larger batch would get more work in its ordinary turn, and the writes
	// below wait for those turns, because they come from the same address.
	expensive := emptyHeaders(t, 1000)
	var attackers []*client
	for range 12 {
		attacker := n.dial(t)
		attacker.send(9, produceRequest(9, 1, doomed, 0, expensive))
		attackers = append(attackers, attacker)
	}
	for range 20 {
		c.mustProduce(tp, 0, exampleD())
	}
	// The broker applies changes in order, so it leads the new topic only after it has closed the deleted one.
	do[*kmsg.DeleteTopicsResponse](c, 5, &kmsg.DeleteTopicsRequest{TopicNames: []string{"doomed"}, TimeoutMillis: 10_000})
	last := c.createTopic("last", 1)

	for _, attacker := range attackers {
		attacker.conn.Conn.(*net.TCPConn).CloseWrite() // for the broker, this is the same as Close
	}
	unacknowledged := n.dial(t)
	const writes = 50
	for range writes {
		unacknowledged.send(9, produceRequest(9, 0, last, 0, exampleD()))
	}
	unacknowledged.conn.Close()
	for _, attacker := range attackers {
		if _, err := io.Copy(io.Discard, attacker.conn); err != nil {
			t.Fatalf("%v, want the broker to stop the work and close the connection", err)
		}
	}
	c.eventually("the writes with acks=0 are stored", func() bool {
		return c.offset(11, last, 0, -1, -1).Offset == 2*writes
	})
}

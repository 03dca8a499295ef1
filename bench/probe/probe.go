// Package probe measures a broker externally: the time to its first acknowledged write, and its CPU and memory use. It
// uses one plain connection so that client backoff does not affect the results.
package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// Conn is a [harness.Conn] with one request in flight at a time, and a timeout for each. It is not safe for concurrent
// use.
type Conn struct {
	conn    *harness.Conn
	timeout time.Duration
}

// Dial connects; timeout bounds the dialling and each request.
func Dial(addr string, timeout time.Duration) (*Conn, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}
	return Over(conn, timeout), nil
}

// Over sends requests over an open connection, such as a TLS one; timeout bounds each request.
func Over(conn net.Conn, timeout time.Duration) *Conn {
	return &Conn{conn: &harness.Conn{Conn: conn, ClientID: "probe"}, timeout: timeout}
}

// Close ends the connection.
func (c *Conn) Close() { c.conn.Close() }

// Request sends req in its configured version and returns the response. The connection is unusable after an error.
func (c *Conn) Request(req kmsg.Request) (kmsg.Response, error) {
	if err := c.conn.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return nil, err
	}
	return c.conn.Request(req)
}

// Produce writes one record, acks=all, and returns its offset.
func (c *Conn) Produce(topic string, partition int32, key, value []byte) (int64, error) {
	b := record.NewBuilder(record.BuilderOptions{})
	if err := b.Append(time.Now().UnixMilli(), key, value, nil); err != nil {
		return -1, err
	}
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = partition, b.Bytes()
	t := kmsg.NewProduceRequestTopic()
	t.Topic, t.Partitions = topic, append(t.Partitions, p)
	req := kmsg.NewPtrProduceRequest()
	req.Version, req.Acks, req.TimeoutMillis, req.Topics = 11, -1, 5000, append(req.Topics, t)
	resp, err := c.Request(req)
	if err != nil {
		return -1, err
	}
	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for _, p := range t.Partitions {
			return p.BaseOffset, kerr.ErrorForCode(p.ErrorCode)
		}
	}
	return -1, errors.New("produce response lacks the partition")
}

// CreateByMetadata auto-creates a topic with a Metadata request.
func (c *Conn) CreateByMetadata(topic string) error {
	t := kmsg.NewMetadataRequestTopic()
	t.Topic = &topic
	req := kmsg.NewPtrMetadataRequest()
	req.Version, req.AllowAutoTopicCreation, req.Topics = 9, true, append(req.Topics, t)
	_, err := c.Request(req)
	return err
}

// Retry is the pause between two attempts of FirstAck.
const Retry = 5 * time.Millisecond

// FirstAck writes one record to partition 0 of topic, which is created if it does not exist, trying every 5 ms
// until it is acknowledged. It returns the moment of the acknowledgement and the record's offset. dead, which may
// be nil, ends the attempts when it is closed.
func FirstAck(
	ctx context.Context, addr, topic string, key, value []byte, dead <-chan struct{},
) (time.Time, int64, error) {
	var conn *Conn
	defer func() {
		if conn != nil {
			conn.Close()
		}
	}()
	attempt := func() (int64, error) {
		if conn == nil {
			c, err := Dial(addr, 10*time.Second)
			if err != nil {
				return -1, err
			}
			conn = c
		}
		offset, err := conn.Produce(topic, 0, key, value)
		if errors.Is(err, kerr.UnknownTopicOrPartition) {
			err = errors.Join(err, conn.CreateByMetadata(topic))
		}
		var protocol *kerr.Error
		if err != nil && !errors.As(err, &protocol) {
			conn.Close()
			conn = nil
		}
		return offset, err
	}
	for {
		offset, err := attempt()
		if err == nil {
			return time.Now(), offset, nil
		}
		select {
		case <-ctx.Done():
			return time.Time{}, -1, fmt.Errorf("no acknowledgement: %w; last: %w", ctx.Err(), err)
		case <-dead:
			return time.Time{}, -1, errors.New("the broker's process ended before it acknowledged")
		case <-time.After(Retry):
		}
	}
}

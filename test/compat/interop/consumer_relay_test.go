//go:build interop

package interop

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// These consumer cases need responses that a correct broker sends only in a race, or never. A proxy changes one field,
// in the request where possible.

// relayed passes a consumer's requests and responses through change.
func (s *stage) relayed(change func(message any)) func(*consumer.Options) {
	var relays sync.WaitGroup
	s.t.Cleanup(relays.Wait) // after the consumer is closed
	return func(o *consumer.Options) {
		o.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
			broker, err := (&net.Dialer{}).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			theirs, client := net.Pipe()
			relays.Go(func() {
				defer broker.Close()
				defer client.Close()
				for relayOne(client, broker, change) == nil {
				}
			})
			return theirs, nil
		}
	}
}

func relayOne(client, broker net.Conn, change func(any)) error {
	pass := func(to net.Conn, frame, body []byte, message interface {
		ReadFrom([]byte) error
		AppendTo([]byte) []byte
	}) error {
		if message.ReadFrom(body) == nil {
			change(message)
			frame = message.AppendTo(slices.Clone(frame[:len(frame)-len(body)]))
		}
		_, err := to.Write(wire.AppendFrame(nil, func(b []byte) []byte { return append(b, frame...) }))
		return err
	}
	frame, err := wire.ReadFrame(client, 1<<20)
	if err != nil {
		return err
	}
	header, body, err := wire.DecodeRequestHeader(frame.B, new(wire.Names))
	if err != nil {
		return err
	}
	req := kmsg.RequestForKey(header.Key)
	req.SetVersion(header.Version)
	if err := pass(broker, frame.B, body, req); err != nil {
		return err
	}
	if frame, err = wire.ReadFrame(broker, 1<<26); err != nil {
		return err
	}
	if _, body, err = wire.DecodeResponseHeader(frame.B, header.Key, req.IsFlexible()); err != nil {
		return err
	}
	return pass(client, frame.B, body, req.ResponseKind())
}

// throughRelay cases are set up like unforked, with offset 900 committed at epoch 0.
var throughRelay = map[string]func(s *stage, topic string){
	"E094_an_epoch_that_nobody_knows": func(s *stage, topic string) {
		unknown := s.relayed(func(m any) {
			if req, ok := m.(*kmsg.OffsetForLeaderEpochRequest); ok {
				req.Topics[0].Partitions[0].LeaderEpoch = 1000
			}
		})
		s.expectResume(s.assign(topic, consumer.ResetEarliest, unknown), 0, consumer.CauseTruncated)
		var cut *consumer.LogTruncationError
		_, err := s.assign(topic, consumer.ResetNone, unknown).Poll(s.timeoutContext())
		s.must(unless(errors.As(err, &cut), err))
		_, known := cut.Divergent.Get()
		s.must(unless(!known, cut))
	},
	"E097_refused_questions_are_asked_again": func(s *stage, topic string) {
		var asked atomic.Int32
		s.expectResume(s.assign(topic, consumer.ResetEarliest, s.relayed(func(m any) {
			if resp, ok := m.(*kmsg.OffsetForLeaderEpochResponse); ok {
				if n, p := asked.Add(1), &resp.Topics[0].Partitions[0]; n <= 4 {
					p.ErrorCode, p.LeaderEpoch, p.EndOffset = []int16{74, 75, 6, 78}[n-1], -1, -1
				}
			}
		})), 900, "")
		s.must(unless(asked.Load() > 4, "it read before a question was answered"))
	},
	"E098_brokers_that_cannot_check": func(s *stage, topic string) {
		s.expectResume(s.assign(topic, consumer.ResetEarliest, s.relayed(func(m any) {
			switch m := m.(type) {
			case *kmsg.ApiVersionsResponse:
				for i, api := range m.ApiKeys {
					if api.ApiKey == kmsg.OffsetForLeaderEpoch.Int16() {
						m.ApiKeys[i].MaxVersion = 2
					}
				}
			case *kmsg.OffsetForLeaderEpochRequest:
				s.t.Error("the position is checked all the same")
			}
		})), 900, "")
	},
	"E099_out_of_range_at_a_follower_moves_nothing": func(s *stage, topic string) { s.outOfRangeOnce(topic, true) },
	"E100_out_of_range_within_the_log_is_retried":   func(s *stage, topic string) { s.outOfRangeOnce(topic, false) },
}

// outOfRangeOnce rewrites one fetch to an offset beyond the log end, at the leader or at the preferred read replica.
func (s *stage) outOfRangeOnce(topic string, atFollower bool) {
	var recommend, refused atomic.Bool
	recommend.Store(atFollower)
	s.expectResume(s.assign(topic, consumer.ResetEarliest, s.relayed(func(m any) {
		switch m := m.(type) {
		case *kmsg.FetchRequest:
			m.SessionEpoch = -1 // a session would remember the wrong offset
			if len(m.Topics) > 0 && !recommend.Load() && !refused.Load() {
				p := &m.Topics[0].Partitions[0]
				p.FetchOffset, p.LastFetchedEpoch = 1<<40, -1
			}
		case *kmsg.FetchResponse:
			if len(m.Topics) == 0 {
				return
			}
			if p := &m.Topics[0].Partitions[0]; p.ErrorCode == 1 {
				refused.Store(true)
			} else if p.ErrorCode == 0 && recommend.Swap(false) {
				p.PreferredReadReplica, p.RecordBatches = 2, nil
			}
		}
	})), 900, "")
	s.must(unless(refused.Load(), "no fetch was out of range"))
}

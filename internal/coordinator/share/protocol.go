package share

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// This file converts between Request and Reply and the messages of the share coordinator's five APIs.

// EncodeRequests returns the message for requests, which must have the same operation and group.
func EncodeRequests(reqs []Request) kmsg.Request {
	switch group := reqs[0].Key.Group; reqs[0].Op {
	case Initialize:
		m := &kmsg.InitializeShareGroupStateRequest{GroupID: group}
		byTopic(reqs, func(id kafka.UUID, list []kmsg.InitializeShareGroupStateRequestTopicPartition) {
			m.Topics = append(m.Topics, kmsg.InitializeShareGroupStateRequestTopic{TopicID: id, Partitions: list})
		}, func(_ int, r *Request) kmsg.InitializeShareGroupStateRequestTopicPartition {
			return kmsg.InitializeShareGroupStateRequestTopicPartition{
				Partition: r.Key.Partition, StateEpoch: r.StateEpoch, StartOffset: r.StartOffset,
				UnknownTags: initializeTags(r),
			}
		})
		return m
	case Read:
		m := &kmsg.ReadShareGroupStateRequest{GroupID: group}
		byTopic(reqs, func(id kafka.UUID, list []kmsg.ReadShareGroupStateRequestTopicPartition) {
			m.Topics = append(m.Topics, kmsg.ReadShareGroupStateRequestTopic{TopicID: id, Partitions: list})
		}, func(_ int, r *Request) kmsg.ReadShareGroupStateRequestTopicPartition {
			return kmsg.ReadShareGroupStateRequestTopicPartition{
				Partition: r.Key.Partition, LeaderEpoch: r.LeaderEpoch, UnknownTags: epochsTag(r.Epochs),
			}
		})
		return m
	case Write:
		m := &kmsg.WriteShareGroupStateRequest{GroupID: group}
		byTopic(reqs, func(id kafka.UUID, list []kmsg.WriteShareGroupStateRequestTopicPartition) {
			m.Topics = append(m.Topics, kmsg.WriteShareGroupStateRequestTopic{TopicID: id, Partitions: list})
		}, func(_ int, r *Request) kmsg.WriteShareGroupStateRequestTopicPartition {
			return kmsg.WriteShareGroupStateRequestTopicPartition{
				Partition: r.Key.Partition, StateEpoch: r.StateEpoch, LeaderEpoch: r.LeaderEpoch,
				StartOffset: r.StartOffset, DeliveryCompleteCount: r.Complete,
				StateBatches: toBatches[kmsg.WriteShareGroupStateRequestTopicPartitionStateBatch](r.Ranges),
			}
		})
		return m
	case Delete:
		m := &kmsg.DeleteShareGroupStateRequest{GroupID: group}
		byTopic(reqs, func(id kafka.UUID, list []kmsg.DeleteShareGroupStateRequestTopicPartition) {
			m.Topics = append(m.Topics, kmsg.DeleteShareGroupStateRequestTopic{TopicID: id, Partitions: list})
		}, func(_ int, r *Request) kmsg.DeleteShareGroupStateRequestTopicPartition {
			return kmsg.DeleteShareGroupStateRequestTopicPartition{
				Partition:   r.Key.Partition,
				UnknownTags: numberTag(extension.TagShareStateEpoch, uint32(r.StateEpoch)),
			}
		})
		return m
	default:
		m := &kmsg.ReadShareGroupStateSummaryRequest{GroupID: group}
		byTopic(reqs, func(id kafka.UUID, list []kmsg.ReadShareGroupStateSummaryRequestTopicPartition) {
			m.Topics = append(m.Topics, kmsg.ReadShareGroupStateSummaryRequestTopic{TopicID: id, Partitions: list})
		}, func(_ int, r *Request) kmsg.ReadShareGroupStateSummaryRequestTopicPartition {
			return kmsg.ReadShareGroupStateSummaryRequestTopicPartition{
				Partition: r.Key.Partition, LeaderEpoch: Unset,
			}
		})
		return m
	}
}

// DecodeRequests returns the requests in a message of one of the five APIs.
func DecodeRequests(msg kmsg.Request) (reqs []Request) {
	switch m := msg.(type) {
	case *kmsg.InitializeShareGroupStateRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				reqs = append(reqs, Request{
					Op: Initialize, Key: Key{m.GroupID, t.TopicID, p.Partition},
					StateEpoch: p.StateEpoch, StartOffset: p.StartOffset,
					Owner: fair.Owner(extension.TagShareOwner.Get(&p.UnknownTags)), Copy: copyOf(&p.UnknownTags),
				})
			}
		}
	case *kmsg.ReadShareGroupStateRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				reqs = append(reqs, Request{
					Op: Read, Key: Key{m.GroupID, t.TopicID, p.Partition},
					LeaderEpoch: p.LeaderEpoch, Epochs: epochsOf(&p.UnknownTags),
				})
			}
		}
	case *kmsg.WriteShareGroupStateRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				reqs = append(reqs, Request{
					Op: Write, Key: Key{m.GroupID, t.TopicID, p.Partition},
					StateEpoch: p.StateEpoch, LeaderEpoch: p.LeaderEpoch, StartOffset: p.StartOffset,
					Complete: p.DeliveryCompleteCount, Ranges: fromBatches(p.StateBatches),
				})
			}
		}
	case *kmsg.DeleteShareGroupStateRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				reqs = append(reqs, Request{
					Op: Delete, Key: Key{m.GroupID, t.TopicID, p.Partition},
					StateEpoch: int32(numberOf(extension.TagShareStateEpoch, &p.UnknownTags)),
				})
			}
		}
	case *kmsg.ReadShareGroupStateSummaryRequest:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				reqs = append(reqs, Request{
					Op: Summarize, Key: Key{m.GroupID, t.TopicID, p.Partition},
				})
			}
		}
	}
	return reqs
}

// EncodeReplies returns the response to msg. reqs is the result of DecodeRequests, and replies has the same order.
// describe returns the code and message of an error, which may be nil.
func EncodeReplies(
	msg kmsg.Request, reqs []Request, replies []Reply, describe func(error) (int16, *string),
) kmsg.Response {
	resp := msg.ResponseKind()
	switch m := resp.(type) {
	case *kmsg.InitializeShareGroupStateResponse:
		byTopic(reqs, func(id kafka.UUID, list []kmsg.InitializeShareGroupStateResponseTopicPartition) {
			m.Topics = append(m.Topics, kmsg.InitializeShareGroupStateResponseTopic{TopicID: id, Partitions: list})
		}, func(i int, req *Request) kmsg.InitializeShareGroupStateResponseTopicPartition {
			code, text := describe(replies[i].Err)
			return kmsg.InitializeShareGroupStateResponseTopicPartition{
				Partition: req.Key.Partition, ErrorCode: code, ErrorMessage: text,
			}
		})
	case *kmsg.ReadShareGroupStateResponse:
		byTopic(reqs, func(id kafka.UUID, list []kmsg.ReadShareGroupStateResponseTopicPartition) {
			m.Topics = append(m.Topics, kmsg.ReadShareGroupStateResponseTopic{TopicID: id, Partitions: list})
		}, func(i int, req *Request) kmsg.ReadShareGroupStateResponseTopicPartition {
			r := &replies[i]
			code, text := describe(r.Err)
			return kmsg.ReadShareGroupStateResponseTopicPartition{
				Partition: req.Key.Partition, ErrorCode: code, ErrorMessage: text,
				StateEpoch: r.StateEpoch, StartOffset: r.StartOffset,
				StateBatches: toBatches[kmsg.ReadShareGroupStateResponseTopicPartitionStateBatch](r.Ranges),
			}
		})
	case *kmsg.WriteShareGroupStateResponse:
		byTopic(reqs, func(id kafka.UUID, list []kmsg.WriteShareGroupStateResponseTopicPartition) {
			m.Topics = append(m.Topics, kmsg.WriteShareGroupStateResponseTopic{TopicID: id, Partitions: list})
		}, func(i int, req *Request) kmsg.WriteShareGroupStateResponseTopicPartition {
			code, text := describe(replies[i].Err)
			return kmsg.WriteShareGroupStateResponseTopicPartition{
				Partition: req.Key.Partition, ErrorCode: code, ErrorMessage: text,
			}
		})
	case *kmsg.DeleteShareGroupStateResponse:
		byTopic(reqs, func(id kafka.UUID, list []kmsg.DeleteShareGroupStateResponseTopicPartition) {
			m.Topics = append(m.Topics, kmsg.DeleteShareGroupStateResponseTopic{TopicID: id, Partitions: list})
		}, func(i int, req *Request) kmsg.DeleteShareGroupStateResponseTopicPartition {
			code, text := describe(replies[i].Err)
			return kmsg.DeleteShareGroupStateResponseTopicPartition{
				Partition: req.Key.Partition, ErrorCode: code, ErrorMessage: text,
			}
		})
	case *kmsg.ReadShareGroupStateSummaryResponse:
		byTopic(reqs, func(id kafka.UUID, list []kmsg.ReadShareGroupStateSummaryResponseTopicPartition) {
			m.Topics = append(m.Topics, kmsg.ReadShareGroupStateSummaryResponseTopic{TopicID: id, Partitions: list})
		}, func(i int, req *Request) kmsg.ReadShareGroupStateSummaryResponseTopicPartition {
			r := replies[i]
			if r.Err != nil {
				r.Complete = Unset
			}
			code, text := describe(r.Err)
			return kmsg.ReadShareGroupStateSummaryResponseTopicPartition{
				Partition: req.Key.Partition, ErrorCode: code, ErrorMessage: text,
				StateEpoch: r.StateEpoch, LeaderEpoch: r.LeaderEpoch, StartOffset: r.StartOffset,
				DeliveryCompleteCount: r.Complete, UnknownTags: originTag(&r.State),
			}
		})
	}
	return resp
}

// DecodeReplies returns the replies in a response of one of the five APIs, by partition. errorOf maps an error code.
func DecodeReplies(resp kmsg.Response, errorOf func(code int16) error) map[kafka.TopicIDPartition]Reply {
	replies := map[kafka.TopicIDPartition]Reply{}
	add := func(topic kafka.UUID, partition int32, code int16, state State) {
		replies[kafka.TopicIDPartition{TopicID: topic, Partition: partition}] = Reply{errorOf(code), state}
	}
	switch m := resp.(type) {
	case *kmsg.InitializeShareGroupStateResponse:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				add(t.TopicID, p.Partition, p.ErrorCode, State{})
			}
		}
	case *kmsg.ReadShareGroupStateResponse:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				add(t.TopicID, p.Partition, p.ErrorCode, State{
					StateEpoch: p.StateEpoch, StartOffset: p.StartOffset, Ranges: fromBatches(p.StateBatches),
				})
			}
		}
	case *kmsg.WriteShareGroupStateResponse:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				add(t.TopicID, p.Partition, p.ErrorCode, State{})
			}
		}
	case *kmsg.DeleteShareGroupStateResponse:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				add(t.TopicID, p.Partition, p.ErrorCode, State{})
			}
		}
	case *kmsg.ReadShareGroupStateSummaryResponse:
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				origin := originOf(&p.UnknownTags)
				add(t.TopicID, p.Partition, p.ErrorCode, State{
					StateEpoch: p.StateEpoch, LeaderEpoch: p.LeaderEpoch, StartOffset: p.StartOffset,
					Complete: p.DeliveryCompleteCount, Owner: origin.Owner, MirrorPeriod: origin.MirrorPeriod,
				})
			}
		}
	}
	return replies
}

// byTopic converts each request to a partition entry, and calls add for each sequence of entries of one topic.
func byTopic[P any](reqs []Request, add func(kafka.UUID, []P), convert func(int, *Request) P) {
	var list []P
	for i := range reqs {
		list = append(list, convert(i, &reqs[i]))
		if i+1 == len(reqs) || reqs[i+1].Key.TopicID != reqs[i].Key.TopicID {
			add(reqs[i].Key.TopicID, list)
			list = nil
		}
	}
}

// stateBatch is the layout of a Range in requests and responses.
type stateBatch = struct {
	FirstOffset, LastOffset int64
	DeliveryState           int8
	DeliveryCount           int16
	UnknownTags             kmsg.Tags
}

func toBatches[B ~stateBatch](ranges []Range) []B {
	batches := make([]B, len(ranges))
	for i, r := range ranges {
		batches[i] = B{FirstOffset: r.First, LastOffset: r.Last, DeliveryState: int8(r.State), DeliveryCount: r.Count}
	}
	return batches
}

func fromBatches[B ~stateBatch](batches []B) []Range {
	ranges := make([]Range, len(batches))
	for i := range batches {
		b := stateBatch(batches[i])
		ranges[i] = Range{b.FirstOffset, b.LastOffset, DeliveryState(b.DeliveryState), b.DeliveryCount}
	}
	return ranges
}

// initializeTags returns tags with the owner of new state and with a link's copy, as far as the request has them.
func initializeTags(req *Request) (tags kmsg.Tags) {
	if req.Owner != "" {
		extension.TagShareOwner.Set(&tags, []byte(req.Owner))
	}
	if req.Copy != nil {
		extension.TagShareCopy.SetStruct(&tags, req.Copy)
	}
	return tags
}

// copyOf returns the copy that initializeTags has put into tags, or nil.
func copyOf(tags *kmsg.Tags) *Copy {
	var copied Copy
	if !extension.TagShareCopy.ReadStruct(tags, &copied) {
		return nil
	}
	return &copied
}

// stateOrigin is extension.TagShareOrigin. It has the fields that State.Origin needs and Kafka's summary lacks.
type stateOrigin struct {
	Owner        fair.Owner
	MirrorPeriod int32
}

func originTag(state *State) (tags kmsg.Tags) {
	if metadata.IsMirrorOwner(state.Owner) || state.MirrorPeriod != 0 {
		extension.TagShareOrigin.SetStruct(&tags, &stateOrigin{state.Owner, state.MirrorPeriod})
	}
	return tags
}

// originOf returns what originTag has put into tags, or the zero value.
func originOf(tags *kmsg.Tags) (origin stateOrigin) {
	if !extension.TagShareOrigin.ReadStruct(tags, &origin) {
		return stateOrigin{}
	}
	return origin
}

// numberTag returns tags with a field that holds n, unless n is 0.
func numberTag(field *extension.Field, n uint32) (tags kmsg.Tags) {
	if n != 0 {
		field.Set(&tags, binary.BigEndian.AppendUint32(nil, n))
	}
	return tags
}

// numberOf returns what numberTag has put into tags, or 0 if the sender is Apache Kafka.
func numberOf(field *extension.Field, tags *kmsg.Tags) uint32 {
	value := field.Get(tags)
	if len(value) != 4 {
		return 0
	}
	return binary.BigEndian.Uint32(value)
}

type epochList struct{ Entries []leaderepoch.Entry }

func epochsTag(entries []leaderepoch.Entry) (tags kmsg.Tags) {
	if len(entries) > 0 {
		extension.TagShareLogEpochs.SetStruct(&tags, &epochList{entries})
	}
	return tags
}

// epochsOf returns what epochsTag has put into tags, or nil if the sender is Apache Kafka.
func epochsOf(tags *kmsg.Tags) []leaderepoch.Entry {
	var list epochList
	if !extension.TagShareLogEpochs.ReadStruct(tags, &list) {
		return nil
	}
	return list.Entries
}

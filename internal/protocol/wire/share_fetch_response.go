package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ShareFetchResponse is a ShareFetch response (KIP-932) whose records refer to files.
type ShareFetchResponse struct {
	kmsg.ShareFetchResponse
	// Ranges has the records of each partition in Topics, in order. The partitions' own Records are ignored.
	Ranges []FileRange
	// NoCopy sends even short ranges from their files, trading system calls for memory.
	NoCopy bool
}

// BufferSize estimates the size of the response, excluding ranges sent from files.
func (f *ShareFetchResponse) BufferSize() int {
	inline := 0
	for _, r := range f.Ranges {
		if !f.NoCopy && r.Length < SendfileThreshold && inline+r.Length <= maxInline {
			inline += r.Length
		}
	}
	return f.sizeWithoutRecords() + inline
}

// Size returns an estimate of the encoded size in bytes, records included.
func (f *ShareFetchResponse) Size() int {
	n := f.sizeWithoutRecords()
	for _, r := range f.Ranges {
		n += r.Length
	}
	return n
}

func (f *ShareFetchResponse) sizeWithoutRecords() int {
	n := 32 + 96*len(f.NodeEndpoints)
	for i := range f.Topics {
		n += 20
		for j := range f.Topics[i].Partitions {
			p := &f.Topics[i].Partitions[j]
			n += 28 + 19*len(p.AcquiredRecords)
			for _, message := range []*string{p.ErrorMessage, p.AcknowledgeErrorMessage} {
				if message != nil {
					n += 2 + len(*message)
				}
			}
		}
	}
	return n
}

// Append is like FetchResponse.Append.
func (f *ShareFetchResponse) Append(correlationID int32) (Segments, error) {
	w := fetchWriter{buf: NewBuffer(f.BufferSize()), flexible: true}
	if f.NoCopy {
		w.inline = maxInline
	}
	dst := AppendResponseHeader(append(w.buf.B, 0, 0, 0, 0), KeyShareFetch, correlationID, true)
	dst = kbin.AppendInt32(dst, f.ThrottleMillis)
	dst = kbin.AppendCompactNullableString(kbin.AppendInt16(dst, f.ErrorCode), truncatedMessage(f.ErrorMessage))
	dst = w.arrayLen(kbin.AppendInt32(dst, f.AcquisitionLockTimeoutMillis), len(f.Topics))
	ranges := f.Ranges
	for i := range f.Topics {
		t := &f.Topics[i]
		dst = w.arrayLen(append(dst, t.TopicID[:]...), len(t.Partitions))
		for j := range t.Partitions {
			dst, ranges = w.sharePartition(dst, &t.Partitions[j], ranges[0]), ranges[1:]
		}
		dst = w.noTags(dst)
	}
	dst = w.arrayLen(dst, len(f.NodeEndpoints))
	for i := range f.NodeEndpoints {
		b := &f.NodeEndpoints[i]
		dst = kbin.AppendCompactString(kbin.AppendInt32(dst, b.NodeID), b.Host)
		dst = w.noTags(kbin.AppendCompactNullableString(kbin.AppendInt32(dst, b.Port), b.Rack))
	}
	w.buf.B = w.noTags(dst)
	if w.err != nil {
		w.buf.Release()
		return Segments{}, w.err
	}
	return w.finish(), nil
}

func (w *fetchWriter) sharePartition(dst []byte, p *kmsg.ShareFetchResponseTopicPartition, records FileRange) []byte {
	dst = kbin.AppendInt32(dst, p.Partition)
	dst = kbin.AppendCompactNullableString(kbin.AppendInt16(dst, p.ErrorCode), truncatedMessage(p.ErrorMessage))
	dst = kbin.AppendCompactNullableString(kbin.AppendInt16(dst, p.AcknowledgeErrorCode),
		truncatedMessage(p.AcknowledgeErrorMessage))
	dst = w.noTags(kbin.AppendInt32(kbin.AppendInt32(dst, p.CurrentLeader.LeaderID), p.CurrentLeader.LeaderEpoch))
	dst = w.arrayLen(w.fileRange(dst, records), len(p.AcquiredRecords))
	for i := range p.AcquiredRecords {
		a := &p.AcquiredRecords[i]
		dst = kbin.AppendInt64(kbin.AppendInt64(dst, a.FirstOffset), a.LastOffset)
		dst = w.noTags(kbin.AppendInt16(dst, a.DeliveryCount))
	}
	return w.noTags(dst)
}

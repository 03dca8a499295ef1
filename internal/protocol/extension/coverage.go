package extension

import "github.com/twmb/franz-go/pkg/kmsg"

// Coverage says which coordinators a broker has asked for its response to a request that goes to every broker.
//
// Such responses can all succeed and still lack a part. Suppose that partition 7 of __consumer_offsets moves from broker 3 to
// broker 1, after broker 1 has responded and before broker 3 does. Neither broker then knows the groups of partition 7.
type Coverage struct {
	// Partitions is the partition count of the coordinators' topic, or 0 if the broker does not know the topic.
	Partitions int32 `json:"partitions"`
	// Covered has the partitions whose coordinators have contributed to the response.
	Covered []int32 `json:"covered"`
}

// AskForCoverage makes a ListGroups or ListTransactions request return its Coverage.
func AskForCoverage(request *kmsg.Tags) { TagCoverage.Set(request, nil) }

// AddTo adds c to the tags of a response, if the request has asked for that.
func (c Coverage) AddTo(response, request *kmsg.Tags) {
	if _, isAsked := TagCoverage.Lookup(request); isAsked {
		TagCoverage.SetStruct(response, &c)
	}
}

// CoverageOf returns the Coverage of a response. It returns nil for a response of Apache Kafka or of release 0.1.0.
func CoverageOf(response *kmsg.Tags) *Coverage {
	var c Coverage
	if !TagCoverage.ReadStruct(response, &c) {
		return nil
	}
	return &c
}

// Uncovered returns the number of partitions that none of the responses covers. It returns 0 if any Coverage is nil, because
// that response may cover the rest.
func Uncovered(responses []*Coverage) int {
	partitions, covered := 0, map[int32]bool{}
	for _, c := range responses {
		if c == nil {
			return 0
		}
		partitions = max(partitions, int(c.Partitions))
		for _, partition := range c.Covered {
			covered[partition] = true
		}
	}
	return max(partitions-len(covered), 0)
}

package controller

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// Estimates in bytes. A combined node holds the metadata twice, for the controller and for the broker, and encodes a
// third copy for each snapshot.
const (
	imageCopies = 3
	entryBytes  = 256      // a topic, partition, setting, quota, ACL, credential or token, without its strings
	logBytes    = 16 << 10 // an open replica
)

// boundedResult is atomicResult for a client's request that can add metadata. It fails with ErrPolicyViolation if the
// request would grow topics beyond a quarter of Options.MemoryLimit, or other metadata beyond a sixteenth.
func (o *op) boundedResult(reply any) Result {
	c := o.c
	limit := c.opt.MemoryLimit
	// A request that adds nothing always succeeds, so that a cluster above the limit can shrink.
	exceeds := func(size func(*metadata.Image) int64, most int64) bool {
		after := size(o.img)
		return after > most && after > size(c.img)
	}
	const advice = "delete some, or raise the controller's memory limit"
	exactTopicBytes := func(img *metadata.Image) int64 { return c.topicBytes(img, mostReplicas) }
	switch {
	case limit == 0:
	// No limit is known.
	case len(o.delta.Topics) > 0 && c.topicBytes(o.img, partitionCount) > limit/4 && exceeds(exactTopicBytes, limit/4):
		// The exact size needs a scan of all partitions, so the cheap upper bound is tested first.
		return failed(errorf(ErrPolicyViolation, "topics and partitions would need more than %d bytes on node %d: %s",
			limit/4, c.opt.NodeID, advice))
	case exceeds(settingBytes, limit/16):
		return failed(errorf(ErrPolicyViolation,
			"configurations, quotas, ACLs and credentials would need more than %d bytes on node %d: %s",
			limit/16, c.opt.NodeID, advice))
	}
	return o.atomicResult(reply)
}

// boundedToken is atomicResult for a request that creates a token for owner. Tokens have their own share of the memory,
// because creating one needs no ACL and an administrator cannot remove it. One owner gets a quarter of that share.
func (o *op) boundedToken(owner string, reply TokenReply) Result {
	var all, own int64
	for _, token := range o.img.DelegationTokens().All() {
		n := entryBytes + len(token.Owner) + len(token.Requester)
		for _, renewer := range token.Renewers {
			n += entryBytes + len(renewer)
		}
		all += imageCopies * int64(n)
		if token.Owner == owner {
			own += imageCopies * int64(n)
		}
	}
	most := o.c.opt.MemoryLimit / 64 // 0: no limit
	exceeded := all > most || own > most/4
	if most > 0 && exceeded {
		return failed(errorf(ErrPolicyViolation, "delegation tokens may use %d bytes on node %d, and those of one "+
			"owner %d: expire some, or raise the controller's memory limit", most, o.c.opt.NodeID, most/4))
	}
	return o.atomicResult(reply)
}

// createsCoordinatorTopic reports whether a request only creates a coordinator's topic with its configured size. That
// must succeed at the limit too, or no group or transaction could start.
func (c *Controller) createsCoordinatorTopic(req *kmsg.CreateTopicsRequest) bool {
	if len(req.Topics) != 1 {
		return false
	}
	name, partitions := req.Topics[0].Topic, int(req.Topics[0].NumPartitions)
	return (name == "__consumer_offsets" && partitions == c.opt.Static.Int(config.OffsetsTopicNumPartitions)) ||
		(name == "__transaction_state" && partitions == c.opt.Static.Int(config.TransactionStateLogNumPartitions)) ||
		(name == "__share_group_state" && partitions == c.opt.Static.Int(config.ShareCoordinatorStateTopicNumPartitions))
}

// topicBytes estimates the memory that topics take on a node like this one. If the node is also a broker, that includes
// the number of logs that replicas returns.
func (c *Controller) topicBytes(img *metadata.Image, replicas func(*metadata.Image) int64) int64 {
	var n int64
	for name, topic := range img.Topics().All() {
		n += int64(len(name) + (1+topic.NumPartitions())*entryBytes)
	}
	if !c.opt.Static.HasRole("broker") {
		return imageCopies * n // a dedicated controller opens no partition logs
	}
	return imageCopies*n + replicas(img)*logBytes
}

// partitionCount is an upper bound of mostReplicas that does not visit every partition.
func partitionCount(img *metadata.Image) (n int64) {
	for _, topic := range img.Topics().All() {
		n += int64(topic.NumPartitions())
	}
	return n
}

// mostReplicas returns the number of replicas on the fullest broker.
func mostReplicas(img *metadata.Image) (most int64) {
	replicas := map[int32]int64{}
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			for _, broker := range p.Replicas {
				replicas[broker]++
				most = max(most, replicas[broker])
			}
		}
	}
	return most
}

// settingBytes estimates the memory of configurations, quotas, ACLs and credentials.
func settingBytes(img *metadata.Image) int64 {
	n := 0
	for resource, values := range img.ConfigResources().All() {
		for name, value := range values.All() {
			n += entryBytes + len(resource.Name) + len(name) + len(value)
		}
	}
	for entity, quota := range img.ClientQuotas().All() {
		n += (1 + quota.Values().Len()) * (entryBytes + len(entity))
	}
	for _, acl := range img.ACLs().All() {
		n += entryBytes + len(acl.ResourceName) + len(acl.Principal) + len(acl.Host)
	}
	for _, credential := range img.ScramCredentials().All() {
		n += entryBytes + len(credential.Name) + len(credential.Salt)
	}
	return imageCopies * int64(n)
}

package controller

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestMetadataIsBoundedByTheMemoryLimit(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.start(1)
	k.c.opt.MemoryLimit = 8 << 20 // about 120 replicas
	create := func(name string, partitions int32) error {
		return k.apply(k.c.CreateTopics(k.at(), &kmsg.CreateTopicsRequest{
			Topics: []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: partitions, ReplicationFactor: 1}},
		})).Err
	}
	if a, b := create("a", 100), create("b", 100); a != nil || !errors.Is(b, ErrPolicyViolation) {
		t.Errorf("below the limit: %v; above it: %v", a, b)
	}
	if err := create("__consumer_offsets", 50); err != nil {
		t.Errorf("a coordinator's topic at the limit: %v", err)
	}
	set := func(value *string) error {
		return k.apply(k.c.IncrementalAlterConfigs(k.at(), &kmsg.IncrementalAlterConfigsRequest{
			Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "a",
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: value}},
			}},
		})).Err
	}
	if err := set(new("1000")); err != nil {
		t.Errorf("a setting while topics are at their limit: %v", err)
	}
	k.c.opt.MemoryLimit = 1
	if grow, shrink := set(new("100000")), set(new("1")); !errors.Is(grow, ErrPolicyViolation) || shrink != nil {
		t.Errorf("above the limit, growing: %v; shrinking: %v", grow, shrink)
	}
}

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

// Every authenticated client can create tokens, and only their owners and renewers can remove them.
func TestTokensOfOneUserLeaveRoomForOtherMetadata(t *testing.T) {
	t.Parallel()
	k := newCluster(t, "delegation.token.secret.key=secret")
	k.start(1)
	k.c.opt.MemoryLimit = 1 << 20
	create := func(owner string) error {
		return k.apply(k.c.CreateDelegationToken(k.at(), &kmsg.CreateDelegationTokenRequest{}, owner, owner)).Err
	}
	fill := func(owner string) (created int) {
		for ; create(owner) == nil; created++ {
			if created > 1000 {
				t.Fatal("tokens have no limit")
			}
		}
		return created
	}
	if greedy, other := fill("User:greedy"), fill("User:other"); greedy == 0 || other == 0 {
		t.Errorf("the first user got %d tokens, and the second %d", greedy, other)
	}
	for name := "User:a"; fill(name) > 0; name += "a" {
		if len(name) > 100 {
			t.Fatal("the tokens of all users have no limit")
		}
	}
	if err := k.apply(k.c.AlterUserScramCredentials(k.at(), &kmsg.AlterUserSCRAMCredentialsRequest{
		Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
			Name: "a-new-administrator", Mechanism: 1, Iterations: 4096, Salt: make([]byte, 24),
			SaltedPassword: make([]byte, 32),
		}},
	})).Err; err != nil {
		t.Errorf("a credential while tokens are at their limit: %v", err)
	}
}

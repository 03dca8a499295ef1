package mirror

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/test/harness"
)

// workers is the share group of these tests.
const workers = "workers"

func (c *cluster) setGroupSetting(group, name, value string) {
	c.t.Helper()
	req := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
	resp, err := req.RequestWith(c.context(), c.client)
	must(c.t, err)
	must(c.t, kerr.ErrorForCode(resp.Resources[0].ErrorCode))
}

func (c *cluster) awaitGroupSetting(group, name, want string) {
	c.t.Helper()
	c.eventually(func() error {
		req := kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group, ConfigNames: []string{name},
		}}}
		resp, err := req.RequestWith(c.context(), c.client)
		must(c.t, err)
		got := *resp.Resources[0].Configs[0].Value
		return harness.Expect(got == want, "%s of group %s is %s, want %s", name, group, got, want)
	})
}

// work lets a new member of workers accept the next records, which must be want.
func (c *cluster) work(want []string) {
	c.t.Helper()
	member := c.newClient(kgo.ShareGroup(workers), kgo.ConsumeTopics(orders))
	defer member.Close()
	c.expectNext(member, want)
	member.MarkAcks(kgo.AckAccept)
	must(c.t, member.FlushAcks(c.context()))
}

var workersGroup = groups.Membership{Group: workers, Protocol: groups.ShareProtocol}

func (c *cluster) resetWorkers(start int64) {
	c.t.Helper()
	offsets := kadm.Offsets{}
	offsets.AddOffset(orders, 0, start, -1)
	c.eventually(func() error { return workersGroup.SetOffsets(c.context(), c.admin, offsets) })
}

func (c *cluster) awaitWorkersAt(want int64) {
	c.t.Helper()
	c.eventually(func() error {
		offsets, _, err := workersGroup.Offsets(c.context(), c.admin)
		got, _ := offsets.Lookup(orders, 0)
		return harness.Expect(got.At == want, "the share group starts at %d (%v), want %d", got.At, err, want)
	})
}

func TestOffsetsFollowInATopicThatTheGroupStillReadsAtTheSource(t *testing.T) {
	const moved = "refunds"
	source, destination := mirrored(t, 10, 1)
	must(t, source.CreateTopic(source.context(), embedded.Topic{Name: moved}))
	must(t, source.Produce(source.context(), moved, embedded.Record{Value: []byte("refund")}))
	destination.awaitSameBytes(source, moved, 0)
	member := destination.newClient(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(moved))
	destination.expectNext(member, []string{"refund"})
	must(t, member.CommitUncommittedOffsets(destination.context()))

	for _, offset := range []int64{4, 8} {
		source.commit("billing", offset, 0)
		destination.awaitCommitted("billing", offset)
	}
}

func TestAResetAtTheDestinationStaysUntilItsOffsetsAreDeleted(t *testing.T) {
	source, destination := mirrored(t, 10, 2)
	source.commit("billing", 6, 0)
	source.resetWorkers(6)
	destination.awaitCommitted("billing", 6)
	destination.awaitWorkersAt(6)
	destination.commit("billing", 2, 0)
	destination.resetWorkers(2)
	source.commit("billing", 7, 0)
	source.resetWorkers(8)
	destination.awaitSync("here and at 7 at the source")
	destination.awaitSync("here and at 8 at the source")
	destination.awaitCommitted("billing", 2)
	destination.awaitWorkersAt(2)

	for _, group := range []string{"billing", workers} {
		destination.awaitSync("stele group delete-offsets " + group + " --topic orders")
		must(t, groups.DeleteOffsets(destination.context(), destination.client, group, []string{orders}))
	}
	destination.awaitCommitted("billing", 7)
	destination.awaitWorkersAt(8)
}

func TestGroupsThatTheSourceDeletesAreDeletedHere(t *testing.T) {
	source, destination := mirrored(t, 10, 1)
	source.commit("billing", 6, 0)
	source.resetWorkers(6)
	destination.awaitCommitted("billing", 6)
	destination.awaitWorkersAt(6)
	deleted, err := source.admin.DeleteGroups(source.context(), "billing", workers)
	must(t, err)
	must(t, deleted.Error())
	destination.eventually(func() error {
		groups, err := destination.admin.ListGroups(destination.context())
		return harness.Expect(len(groups) == 0 && err == nil, "the groups are %v (%v), want none", groups, err)
	})
}

func TestAShareGroupRunsEachJobOnceAcrossAFailoverAndAFailback(t *testing.T) {
	east, west := mirrored(t, 3, 2)
	east.resetWorkers(0)
	east.work(values("old", 3))
	east.write("waiting", 2)
	west.promote(mirror.PromoteOptions{})
	_, err := mirror.Reverse(east.context(), east.client, specFor(west))
	must(t, err)
	west.work(values("waiting", 2))

	west.write("late", 2)
	east.promote(mirror.PromoteOptions{})
	east.work(values("late", 2))
}

func TestGroupSettingsFollowUntilTheyAreChangedHere(t *testing.T) {
	const reset, limit = "share.auto.offset.reset", "share.delivery.count.limit"
	source, destination := mirrored(t, 3, 1)
	source.setGroupSetting(workers, reset, "earliest") // before the group has ever run
	destination.awaitGroupSetting(workers, reset, "earliest")
	source.setGroupSetting(workers, limit, "3")
	destination.awaitGroupSetting(workers, limit, "3")

	destination.setGroupSetting(workers, limit, "7")
	destination.awaitSync("group workers: settings that were changed in this cluster")
	destination.awaitGroupSetting(workers, limit, "7")
}

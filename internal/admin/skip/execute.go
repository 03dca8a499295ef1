package skip

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/humanize"
)

// DefaultWatch is long enough for one automatic commit, which consumers send every five seconds by default.
const DefaultWatch = 6 * time.Second

// maxAttempts limits how often the new offset is committed if a consumer keeps writing the old one back.
const maxAttempts = 3

// Result is what Plan.Execute has done.
type Result struct {
	// Skipped is false if the group has passed the record by itself. Nothing was then copied.
	Skipped bool  `json:"skipped"`
	Copied  int64 `json:"copiedRecords"`
	// RemovedMembers has the IDs of the members that had to join the group again.
	RemovedMembers []string `json:"removedMembers,omitempty"`
	// Resumed is set if a consumer has committed further progress in the partition since.
	Resumed bool `json:"resumed"`
}

// Report describes a result in sentences, of which the first is the verdict.
func (p *Plan) Report(result Result) []string {
	verdict := p.Verdict()
	if result.Skipped {
		verdict = fmt.Sprintf("Group %s has skipped %s.", p.Group, p.subject())
	}
	lines := []string{verdict}
	// A member can also have been removed just before the group turned out to have passed the record.
	for _, member := range result.RemovedMembers {
		lines = append(lines, "Member "+member+" was removed from the group, and joins again if it is running.")
	}
	if !result.Skipped {
		return lines
	}
	if result.Resumed {
		return append(lines, "The group has committed further records of the partition since.")
	}
	return append(lines, fmt.Sprintf("The committed offset is %d, and no later record has been committed yet. "+
		"If a running consumer still fails on offset %d, restart it.", p.Offset+1, p.Offset))
}

var errAlreadyPast = errors.New("the group has passed the record")

// Execute skips the planned record, whether or not the group has members. It then checks for the time watch that the new
// offset stays, or until the group makes progress. progress gets a line before each step that can take a while.
//
// The copies and the new offset take effect together or not at all, so an interrupted skip can be repeated. If the
// error came after that point, Result.Skipped is set.
func (p *Plan) Execute(
	ctx context.Context, client *kgo.Client, watch time.Duration, progress func(line string),
) (Result, error) {
	if err := p.Check(); err != nil || p.AlreadyPast {
		return Result{}, err
	}
	x := &execution{Plan: p, client: client, progress: progress}
	if err := x.run(ctx, watch); err != nil {
		return x.result, p.wrapError(err)
	}
	return x.result, nil
}

type execution struct {
	*Plan
	client   *kgo.Client
	progress func(line string)
	result   Result
}

func (x *execution) run(ctx context.Context, watch time.Duration) error {
	if err := x.checkRecord(ctx); err != nil {
		return err
	}
	for range maxAttempts {
		err := x.commit(ctx)
		if errors.Is(err, errAlreadyPast) {
			x.AlreadyPast = !x.result.Skipped
			return nil
		}
		if err != nil {
			return err
		}
		hasHeld, err := x.watch(ctx, watch)
		if err != nil {
			return fmt.Errorf("offset %d was committed, but whether it has stayed is unknown: %w", x.Offset+1, err)
		}
		if hasHeld {
			return nil
		}
		x.progress("a consumer has committed its old offset again")
	}
	advice := "stop that consumer, and skip the record again"
	if x.result.Copied > 0 {
		advice += " without a copy, since topic " + x.CopyTo + " has one now"
	}
	return fmt.Errorf("a running consumer keeps committing its old offset, as one that uses assign() can; %s", advice)
}

// checkRecord finds the current leader, and fails unless it still has the planned record. The plan may have waited for
// a user's answer, while the topic was created again or an unclean election gave the offset to another record.
func (x *execution) checkRecord(ctx context.Context) error {
	topic, err := admin.DescribeTopicState(ctx, x.client, x.Topic)
	if err != nil {
		return err
	}
	if topic.ID != x.partition.TopicID || int(x.Partition) >= len(topic.Partitions) {
		return errRecordChanged
	}
	x.partition = topic.Partitions[x.Partition]
	isUnchanged := false
	err = x.read(ctx, x.client, x.Offset+1, func(r *records.ScannedRecord) bool {
		isUnchanged = r.Offset == x.Offset && r.LeaderEpoch == x.Record.LeaderEpoch
		return true
	})
	if err == nil && !isUnchanged {
		return errRecordChanged
	}
	return err
}

var errRecordChanged = errors.New("the record of the preview is no longer in the log; nothing was changed")

// commit runs the transaction that the package comment describes.
func (x *execution) commit(ctx context.Context) error {
	txn, err := begin(ctx, x.client, x.Plan)
	if err != nil {
		return err
	}
	defer txn.close(ctx)
	var copied int64
	if x.CopyTo != "" && !x.result.Skipped { // a further attempt must not copy again
		x.progress("copying to topic " + x.CopyTo)
		copied, err = x.copyRecords(ctx, txn.client)
		if err != nil {
			return admin.WrapTopicError("copy to topic "+x.CopyTo, x.CopyTo, err)
		}
	}
	// An application's own open transaction may be about to commit a higher offset, which this one would overwrite.
	if err := x.checkStillStuck(ctx, awaitPending); err != nil {
		return err
	}
	if err := x.stageOffset(ctx, txn); err != nil {
		return err
	}
	if err := admin.Retry(ctx, x.client, func() error { return x.removeOwner(ctx) }); err != nil {
		return err
	}
	// Until its removal, the owner may have committed its old offset again, which would win over the pending offset.
	if err := x.stageOffset(ctx, txn); err != nil {
		return err
	}
	if err := txn.end(ctx, kgo.TryCommit); err != nil {
		return fmt.Errorf("%w; the record may have been skipped, and it is safe to skip offset %d again",
			admin.WrapError("commit the transaction", err), x.Offset)
	}
	x.result.Skipped = true
	x.result.Copied += copied
	return nil
}

func (x *execution) stageOffset(ctx context.Context, txn *transaction) error {
	next := kmsg.TxnOffsetCommitRequestTopicPartition{
		Partition: x.Partition, Offset: x.Offset + 1, LeaderEpoch: x.Record.LeaderEpoch, Metadata: &x.metadata,
	}
	if err := txn.addOffset(ctx, x.Group, x.Topic, next); err != nil {
		return admin.WrapError("commit the offset", err)
	}
	return x.checkStillStuck(ctx, ignorePending)
}

// checkStillStuck fails unless the committed offset is within the records that the plan covers.
func (x *execution) checkStillStuck(ctx context.Context, pending stability) error {
	committed, err := x.committedOffset(ctx, pending)
	switch {
	case err != nil:
		return err
	case committed > x.Offset:
		return errAlreadyPast
	case committed < x.Committed:
		return fmt.Errorf("the group has moved back from offset %d since the preview, so more records would be passed "+
			"over; look at a new preview", x.Committed)
	}
	return nil
}

// stability says whether a query of the committed offset waits for pending transactional offsets (KIP-447).
type stability bool

const awaitPending, ignorePending stability = true, false

// committedOffset returns the group's offset in the partition, or -1 if it has none.
func (x *execution) committedOffset(ctx context.Context, pending stability) (offset int64, err error) {
	// A request for all partitions would leave this one out, instead of waiting, while its first offset is pending.
	group := kmsg.NewOffsetFetchRequestGroup()
	group.Group = x.Group
	group.Topics = []kmsg.OffsetFetchRequestGroupTopic{
		{Topic: x.Topic, TopicID: x.partition.TopicID, Partitions: []int32{x.Partition}},
	}
	request := &kmsg.OffsetFetchRequest{RequireStable: bool(pending), Groups: []kmsg.OffsetFetchRequestGroup{group}}
	err = admin.Retry(ctx, x.client, func() error {
		response, err := request.RequestWith(ctx, x.client)
		if err != nil {
			return err
		}
		for _, group := range response.Groups {
			if err := kerr.ErrorForCode(group.ErrorCode); err != nil {
				return err
			}
			if len(group.Topics) == 1 && len(group.Topics[0].Partitions) == 1 {
				partition := group.Topics[0].Partitions[0]
				offset = partition.Offset
				return kerr.ErrorForCode(partition.ErrorCode)
			}
		}
		return errors.New("the response omits the partition")
	})
	if err != nil {
		return -1, admin.WrapError("fetch the committed offset", err)
	}
	return offset, nil
}

// removeOwner removes the member that has the partition, if there is one. A running member then reads the committed
// offset again. A crashed member no longer holds the partition until its session expires.
func (x *execution) removeOwner(ctx context.Context) error {
	membership, err := groups.DescribeMembership(ctx, x.client, "describe the group", x.Group)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(membership.Members, func(m groups.GroupMember) bool {
		return slices.Contains(m.Assigned[x.Topic], x.Partition)
	})
	if at < 0 || membership.Protocol == groups.StreamsProtocol { // LeaveGroup does not apply to streams groups
		return nil
	}
	owner := membership.Members[at]
	reason := fmt.Sprintf("an operator has skipped offset %d of %s", x.Offset, x.TopicPartition())
	member := kmsg.LeaveGroupRequestMember{MemberID: owner.MemberID, Reason: &reason}
	if owner.InstanceID != "" {
		// A static member gets a new member ID at each restart, and is removed by its instance ID alone (KIP-345).
		member.MemberID, member.InstanceID = "", &owner.InstanceID
	}
	request := &kmsg.LeaveGroupRequest{Group: x.Group, Members: []kmsg.LeaveGroupRequestMember{member}}
	response, err := request.RequestWith(ctx, x.client)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err == nil && len(response.Members) > 0 {
		err = kerr.ErrorForCode(response.Members[0].ErrorCode)
	}
	switch {
	case errors.Is(err, kerr.UnknownMemberID): // it has just left by itself
		return nil
	case err != nil:
		return admin.WrapError("remove member "+owner.MemberID, err)
	}
	x.result.RemovedMembers = append(x.result.RemovedMembers, owner.MemberID)
	return nil
}

// watch reports whether the committed offset stays beyond the record for the given time.
func (x *execution) watch(ctx context.Context, duration time.Duration) (hasHeld bool, err error) {
	if duration > 0 {
		x.progress(fmt.Sprintf("committed offset %d; watching the group for up to %s", x.Offset+1, humanize.Duration(duration)))
	}
	for range admin.Attempts(ctx, duration) {
		// EndTxn responds before the group's coordinator has the marker. Until then it would return the old offset.
		committed, err := x.committedOffset(ctx, awaitPending)
		if err != nil || committed <= x.Offset {
			return false, err
		}
		x.result.Resumed = committed > x.Offset+1
		if x.result.Resumed {
			return true, nil
		}
	}
	return ctx.Err() == nil, ctx.Err()
}

// copyRecords writes the earlier records and the skipped record as dead letters, and returns their number.
func (x *execution) copyRecords(ctx context.Context, producer *kgo.Client) (copied int64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err = x.read(ctx, x.client, x.Offset+1, func(r *records.ScannedRecord) bool {
		// A copy of an aborted record would be a committed one, which a redrive would deliver.
		if r.Transaction == records.TransactionAborted {
			return true
		}
		copied++
		producer.Produce(ctx, x.deadLetter(r.ClientRecord(x.Topic)), func(_ *kgo.Record, err error) {
			if err != nil {
				cancel(err)
			}
		})
		return ctx.Err() == nil
	})
	if err == nil {
		err = producer.Flush(ctx)
	}
	if cause := context.Cause(ctx); cause != nil {
		return 0, cause
	}
	return copied, err
}

// deadLetter returns the copy of a record, with the headers of a share group's dead letters (KIP-1191). The copy gets
// the current time, or retention could delete it at once.
func (x *execution) deadLetter(r *kgo.Record) *kgo.Record {
	letter := &kgo.Record{Topic: x.CopyTo, Key: r.Key, Value: r.Value, Headers: r.Headers}
	add := func(name, value string) {
		letter.Headers = append(letter.Headers, kgo.RecordHeader{Key: records.DeadLetterPrefix + name, Value: []byte(value)})
	}
	add("topic", x.Topic)
	add("partition", strconv.Itoa(int(x.Partition)))
	add("offset", strconv.FormatInt(r.Offset, 10))
	add("group", x.Group)
	if r.Offset == x.Offset {
		add("message", records.MessageSkipped)
	} else {
		add("message", records.MessagePassedOver)
	}
	return letter
}

package groups

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// ResetTarget specifies an offset reset. Set either Topics and To, or Offsets.
type ResetTarget struct {
	Topics []admin.Selection
	To     admin.Position
	// Offsets gives each partition an offset of its own. -1 removes the group's offset in that partition.
	Offsets admin.PartitionNumbers
	// Metadata has the text to commit along with some of Offsets. Any other offset that moves loses its metadata, as with
	// kafka-consumer-groups.sh, because the metadata describes the old position: with its old stream time, Kafka Streams
	// would treat replayed records as late.
	Metadata map[kafka.TopicPartition]string

	Execute bool
	Share   bool // a group that does not exist is created as a share group
}

// OffsetChange is the reset of one committed offset. From and To are -1 where the group has no offset, and Epoch is -1
// if unknown.
type OffsetChange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	Epoch     int32  `json:"leaderEpoch"`
	// FromMetadata and ToMetadata are the application's texts in the old and the new commit.
	FromMetadata string `json:"-"`
	ToMetadata   string `json:"-"`
}

// ResetOffsets computes new offsets for a group without members, and commits them if target.Execute is set. Offsets are
// clamped to the range of their log. isNew reports that the group did not exist before.
//
// A coordinator accepts or rejects each partition by itself. If the commit fails, rows is therefore returned along with
// the error: some of the changes may have been made, and nothing else has the former offsets.
func ResetOffsets(
	ctx context.Context, client *kgo.Client, group string, target ResetTarget,
) (rows []OffsetChange, isNew bool, err error) {
	what, adm := "reset offsets of group "+group, kadm.NewClient(client)
	var membership Membership
	// In a new cluster, the first request only starts the creation of __consumer_offsets.
	err = admin.Retry(ctx, client, func() (err error) {
		membership, err = DescribeMembership(ctx, client, what, group)
		return err
	})
	if err != nil {
		return nil, false, err
	}
	if len(membership.Members) > 0 {
		advice := "stop its consumers first"
		if membership.Protocol != ShareProtocol {
			advice += "; `stele group skip` skips one record while they run"
		}
		return nil, false, fmt.Errorf("%s: the group is %s with %d members; %s", what, membership.State,
			len(membership.Members), advice)
	}
	if target.Share && membership.Protocol != ShareProtocol && membership.exists() {
		return nil, false, fmt.Errorf("%s: it is not a share group", what)
	}
	var committed kadm.OffsetResponses
	err = admin.Retry(ctx, client, func() (err error) {
		committed, _, err = membership.Offsets(ctx, adm)
		return err
	})
	if err != nil {
		return nil, false, admin.WrapError(what, err)
	}
	target.Share = target.Share || membership.Protocol == ShareProtocol
	if target.Share && len(target.Metadata) > 0 {
		return nil, false, fmt.Errorf("%s: the offsets of a share group have no metadata", what)
	}
	err = admin.Retry(ctx, client, func() (err error) {
		rows, err = target.plan(ctx, client, committed)
		return err
	})
	if err != nil {
		return nil, false, fmt.Errorf("%s: %w", what, err)
	}
	if target.Execute {
		if err := applyChanges(ctx, client, group, target.Share, rows); err != nil {
			return rows, false, fmt.Errorf("%w; some of the offsets may have been reset", admin.WrapError(what, err))
		}
	}
	return rows, len(committed) == 0 && membership.State == "Dead", nil
}

func (t ResetTarget) selections() []admin.Selection {
	byTopic := map[string][]int32{}
	for at := range t.Offsets {
		byTopic[at.Topic] = append(byTopic[at.Topic], at.Partition)
	}
	selections := slices.Clone(t.Topics)
	for topic, partitions := range byTopic {
		selections = append(selections, admin.Selection{Topic: topic, Partitions: partitions})
	}
	return selections
}

type offsetTarget struct {
	Offset      int64
	LeaderEpoch int32
}

// plan returns the change of each selected partition, sorted.
func (t ResetTarget) plan(
	ctx context.Context, client *kgo.Client, committed kadm.OffsetResponses,
) ([]OffsetChange, error) {
	partitions, err := admin.SelectPartitions(ctx, client, t.selections())
	if err != nil {
		return nil, err
	}
	bounds, err := LookUpBounds(ctx, client, partitions, t.To)
	if err != nil {
		return nil, err
	}
	current := admin.PartitionNumbers{}
	committed.Each(func(o kadm.OffsetResponse) {
		current[kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = o.At
	})
	wanted := map[kafka.TopicPartition]offsetTarget{}
	for _, at := range partitions {
		own, hasOwn := t.Offsets[at]
		switch {
		case hasOwn && own < 0:
			wanted[at] = offsetTarget{Offset: -1, LeaderEpoch: -1}
		case hasOwn:
			wanted[at] = bounds.clamp(at, own)
		case t.To.Kind != admin.FromShift:
			wanted[at] = bounds.clamp(at, bounds.Resolve(at, t.To))
		case current.Of(at) >= 0: // a partition without a commit has no offset to shift
			wanted[at] = bounds.clamp(at, current.Of(at)+min(t.To.Value, bounds.End(at)))
		}
	}
	if !t.Share { // a share group's start offset has no epoch
		if err := findLeaderEpochs(ctx, kadm.NewClient(client), wanted, bounds.starts, bounds.ends); err != nil {
			return nil, err
		}
	}
	changes := []OffsetChange{}
	for _, at := range partitions {
		to, isWanted := wanted[at]
		if !isWanted {
			continue
		}
		change := OffsetChange{
			Topic: at.Topic, Partition: at.Partition, From: current.Of(at), To: to.Offset, Epoch: to.LeaderEpoch,
			FromMetadata: committed[at.Topic][at.Partition].Metadata, ToMetadata: t.Metadata[at],
		}
		if change.From == change.To { // the metadata still applies, and an undo leaves this partition out
			change.ToMetadata = cmp.Or(change.ToMetadata, change.FromMetadata)
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// LogBounds has what is needed to turn a Position into an offset in each of some partitions.
type LogBounds struct{ starts, ends, atTime kadm.ListedOffsets }

// LookUpBounds asks the leaders for the ranges of the partitions, and for the offsets at the position if that is a time. It
// fails if any partition is unavailable, or if the position is a time in place of an offset.
func LookUpBounds(
	ctx context.Context, client *kgo.Client, partitions []kafka.TopicPartition, position admin.Position,
) (bounds LogBounds, err error) {
	bounds.starts, err = admin.RequireOffsets(ctx, client, partitions, admin.AtLogStart)
	if err != nil {
		return bounds, err
	}
	// The end stands in for a time that no record has reached. If it were read last, it could lie behind newer records.
	bounds.ends, err = admin.RequireOffsets(ctx, client, partitions, admin.AtHighWatermark)
	if err == nil && position.Kind == admin.FromOffset {
		var furthest int64
		for _, at := range partitions {
			furthest = max(furthest, bounds.End(at))
		}
		err = admin.CheckNotATime(position.Value, furthest)
	}
	if err == nil && position.Kind == admin.FromTime {
		// A time before 1970 is negative, which ListOffsets would take for a special value such as AtHighWatermark.
		bounds.atTime, err = admin.RequireOffsets(ctx, client, partitions, max(0, position.Value))
	}
	return bounds, err
}

// Start returns the log start offset of a partition.
func (b LogBounds) Start(at kafka.TopicPartition) int64 {
	return b.starts[at.Topic][at.Partition].Offset
}

// End returns the high watermark of a partition.
func (b LogBounds) End(at kafka.TopicPartition) int64 { return b.ends[at.Topic][at.Partition].Offset }

// Resolve returns the offset of a position that is not a shift.
func (b LogBounds) Resolve(at kafka.TopicPartition, position admin.Position) int64 {
	switch position.Kind {
	case admin.FromEarliest:
		return b.Start(at)
	case admin.FromOffset:
		return position.Value
	case admin.FromTime:
		if found := b.atTime[at.Topic][at.Partition].Offset; found >= 0 {
			return min(found, b.End(at))
		}
	}
	return b.End(at)
}

// clamp returns the nearest offset within the log. Its leader epoch is known only at the start and at the end.
func (b LogBounds) clamp(at kafka.TopicPartition, offset int64) offsetTarget {
	start, end := b.starts[at.Topic][at.Partition], b.ends[at.Topic][at.Partition]
	switch {
	case offset <= start.Offset:
		return offsetTarget{start.Offset, start.LeaderEpoch}
	case offset >= end.Offset:
		return offsetTarget{end.Offset, end.LeaderEpoch}
	}
	return offsetTarget{Offset: offset, LeaderEpoch: -1}
}

func applyChanges(ctx context.Context, client *kgo.Client, group string, share bool, changes []OffsetChange) error {
	commits, removals := kadm.Offsets{}, kadm.TopicsSet{}
	for _, c := range changes {
		switch {
		// A share group's offsets can be deleted only for whole topics, but its start offset -1 also means none.
		case c.To >= 0, share:
			commits.Add(kadm.Offset{
				Topic: c.Topic, Partition: c.Partition, At: c.To, LeaderEpoch: c.Epoch, Metadata: c.ToMetadata,
			})
		case c.From >= 0:
			removals.Add(c.Topic, c.Partition)
		}
	}
	// Removals need one more permission. They come first, so that its lack leaves the group unchanged.
	if len(removals) > 0 {
		if err := deleteCommits(ctx, client, group, removals); err != nil {
			return err
		}
	}
	if len(commits) == 0 {
		return nil
	}
	return admin.Retry(ctx, client, func() error { return setOffsets(ctx, kadm.NewClient(client), group, share, commits) })
}

// noOffset stands for the offset -1 in the notation of ParseOffsets.
const noOffset = "none"

// ParseOffsets reads lists such as "orders:0=120,1=none" into the form of ResetTarget.Offsets.
func ParseOffsets(lists []string) (admin.PartitionNumbers, error) {
	offsets := admin.PartitionNumbers{}
	for _, list := range lists {
		topic, pairs, _ := strings.Cut(list, ":")
		for pair := range strings.SplitSeq(pairs, ",") {
			partitionText, offsetText, _ := strings.Cut(pair, "=")
			partition, err := strconv.ParseUint(partitionText, 10, 31)
			offset := admin.ParseOr(offsetText, -1)
			isOffset := offset >= 0 || offsetText == noOffset
			if topic == "" || err != nil || !isOffset {
				return nil, fmt.Errorf("%.80q is not a list of partitions with offsets: write orders:0=120,1=none", list)
			}
			at := kafka.TopicPartition{Topic: topic, Partition: int32(partition)}
			if _, isRepeated := offsets[at]; isRepeated {
				return nil, fmt.Errorf("%s is given two offsets", at)
			}
			offsets[at] = offset
		}
	}
	return offsets, nil
}

// ParseMetadata reads items such as "orders:1=bm90ZQ==", whose text is in base64, into the form of ResetTarget.Metadata.
// Each partition must have an offset in offsets.
func ParseMetadata(items []string, offsets admin.PartitionNumbers) (map[kafka.TopicPartition]string, error) {
	metadata := map[kafka.TopicPartition]string{}
	for _, item := range items {
		partition, encoded, _ := strings.Cut(item, "=")
		selection, selectionErr := admin.ParseSelection(partition)
		text, textErr := base64.StdEncoding.DecodeString(encoded)
		if cmp.Or(selectionErr, textErr) != nil || len(selection.Partitions) != 1 || len(text) == 0 {
			return nil, fmt.Errorf("%.80q is not a partition with a text in base64: write orders:1=bm90ZQ==", item)
		}
		at := kafka.TopicPartition{Topic: selection.Topic, Partition: selection.Partitions[0]}
		if offsets.Of(at) < 0 {
			return nil, fmt.Errorf("%s needs an offset in --offsets too", at)
		}
		metadata[at] = string(text)
	}
	return metadata, nil
}

// UndoCommand returns the shell command that restores the offsets from before the changes with their metadata, or "" if
// no offset has changed. flags are added to the command, as for GroupCommand.
func UndoCommand(group string, changes []OffsetChange, flags ...string) string {
	const pairsPerArgument = 2000 // Linux limits one argument to 128 KiB
	changes = slices.DeleteFunc(slices.Clone(changes), func(c OffsetChange) bool { return c.From == c.To })
	if len(changes) == 0 {
		return ""
	}
	var arguments []string
	for _, ofTopic := range humanize.GroupBy(changes, func(c OffsetChange) string { return c.Topic }) {
		for chunk := range slices.Chunk(ofTopic, pairsPerArgument) {
			var pairs []string
			for _, c := range chunk {
				offset := noOffset
				if c.From >= 0 {
					offset = strconv.FormatInt(c.From, 10)
				}
				pairs = append(pairs, fmt.Sprintf("%d=%s", c.Partition, offset))
			}
			arguments = append(arguments, "--offsets", chunk[0].Topic+":"+strings.Join(pairs, ","))
		}
	}
	for _, c := range changes {
		if c.From >= 0 && c.FromMetadata != "" {
			encoded := base64.StdEncoding.EncodeToString([]byte(c.FromMetadata))
			arguments = append(arguments, "--metadata", fmt.Sprintf("%s:%d=%s", c.Topic, c.Partition, encoded))
		}
	}
	return GroupCommand("reset-offsets", group, append(arguments, flags...)...)
}

// GroupCommand returns a shell command such as "stele group skip billing --topic orders:1". Each of flags is one word,
// and is quoted if necessary.
func GroupCommand(subcommand, group string, flags ...string) string {
	words := slices.Concat([]string{"stele", "group", subcommand, group}, flags)
	if strings.HasPrefix(group, "-") { // it would be taken for a flag
		words = slices.Concat(words[:3], flags, []string{"--", group})
	}
	for i, word := range words {
		words[i] = humanize.ShellQuote(word)
	}
	return strings.Join(words, " ")
}

// SelectionOf returns the text that selects one partition, such as "orders:1".
func SelectionOf(at kafka.TopicPartition) string { return fmt.Sprintf("%s:%d", at.Topic, at.Partition) }

// DeadLetterTopic returns the name that printed commands suggest for the copies of a topic's skipped records.
func DeadLetterTopic(topic string) string { return topic + ".dead" }

// SkipCommand returns the shell command that shows the record at an offset, and offers to move a group past it. The
// offset -1 leaves it to the command to find the first uncommitted record. flags are added to the command, as for GroupCommand.
func SkipCommand(group string, at kafka.TopicPartition, offset int64, flags ...string) string {
	record := []string{"--topic", SelectionOf(at)}
	if offset >= 0 {
		record = append(record, "--offset", strconv.FormatInt(offset, 10))
	}
	return GroupCommand("skip", group, append(record, flags...)...)
}

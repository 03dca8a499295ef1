package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A consumer with default settings creates a deleted topic again within a second. The topic that then has the name is
// called the interim topic here. See "Undelete" in docs/design/storage.md.

const (
	// releaseTimeout is how long the groups get to notice that the interim topic is gone. It is well below
	// extension.NameReservation, and below the minute for which a Java producer waits for a missing topic.
	releaseTimeout = 25 * time.Second
	// removalDelay is how long the members of a classic group get to rebalance by themselves.
	removalDelay = 3 * time.Second
	// maxInterimPrefix leaves room for the suffix of InterimTopic.KeptAs within the 249 bytes of a topic name.
	maxInterimPrefix = 230
)

// InterimTopic says what has become of a topic that had taken the name of a deleted topic.
type InterimTopic struct {
	TopicID kafka.UUID `json:"topicId"`
	// KeptAs is the new name of the topic. It is empty if the topic had no records, and was only deleted.
	KeptAs string `json:"keptAs,omitempty"`
	// Unrestored has the partitions that cannot be read in full under the new name.
	Unrestored []UnrestoredPartition `json:"unrestoredPartitions,omitempty"`
	// WithAbortedTransactions has the partitions in which the renaming has aborted an open transaction.
	WithAbortedTransactions []int32 `json:"partitionsWithAbortedTransactions,omitempty"`
	// StaleGroups have members that did not give up the topic's partitions. Those members apply their positions in the
	// interim topic to the undeleted topic, and so repeat or skip records.
	StaleGroups []string `json:"staleGroups,omitempty"`
}

// Check returns an error if applications may get wrong results, or if the kept records cannot be read. i may be nil.
func (i *InterimTopic) Check() error {
	if i == nil {
		return nil
	}
	var errs []error
	if len(i.StaleGroups) > 0 {
		errs = append(errs, fmt.Errorf("the consumers of %s have not noticed the change within %v: they have exited, or "+
			"may repeat or skip records; restart them, and check their offsets with `stele group explain`",
			strings.Join(i.StaleGroups, ", "), releaseTimeout))
	}
	if len(i.WithAbortedTransactions) > 0 {
		errs = append(errs, fmt.Errorf("open transactions were aborted in %s, although their producers may have committed "+
			"them; `stele events --kind transaction` has their offsets, and `stele consume %[1]s --isolation read_uncommitted` "+
			"their records", i.KeptAs))
	}
	if len(i.Unrestored) > 0 {
		errs = append(errs, fmt.Errorf("topic %s cannot be read in full yet; `stele topic describe %[1]s` says why", i.KeptAs))
	}
	return errors.Join(errs...)
}

// UndeleteInPlace is Undelete, also for a topic whose name has been taken. The topic that has the name is renamed, or
// deleted if it has no records. That needs DELETE and READ on the name, and CREATE on the new name. The result is nil if the
// name was free. No failure loses records: at worst, both topics are left deleted and can be undeleted.
func UndeleteInPlace(ctx context.Context, client *kgo.Client, t DeletedTopic) (*InterimTopic, error) {
	if err := Undelete(ctx, client, t, ""); !admin.IsTopicExists(err) {
		return nil, err
	}
	readers, err := describeReaders(ctx, client, t.Topic)
	if err != nil {
		return nil, fmt.Errorf("topic %s was not undeleted, because its present consumers are unknown: %w", t.Topic, err)
	}
	id, err := freeName(ctx, client, t)
	if err != nil {
		return nil, fmt.Errorf("topic %s was not undeleted, because another topic has its name: %w", t.Topic, err)
	}
	interim := &InterimTopic{TopicID: id, StaleGroups: awaitRelease(ctx, client, t.Topic, readers)}
	newName := interimName(t.Topic, id)
	recovery := fmt.Sprintf("the topic that had its name is deleted, and `stele topic undelete %s --id=%s --as %s` brings "+
		"those records back", t.Topic, id, newName)
	if err := Undelete(ctx, client, t, ""); err != nil {
		return nil, fmt.Errorf("%w; run the command again with --id=%s; %s", err, t.TopicID, recovery)
	}
	if err := interim.keep(ctx, client, t.Topic, newName); err != nil {
		return nil, fmt.Errorf("topic %s is undeleted, but %s: %w", t.Topic, recovery, err)
	}
	return interim, nil
}

// interimName returns the new name of an interim topic, such as orders-interim-9f03c1.
func interimName(name string, id kafka.UUID) string {
	return fmt.Sprintf("%.*s-interim-%x", maxInterimPrefix, name, id[:3])
}

// freeName reserves the name of t, deletes the topic that has the name, and returns the ID of that topic.
func freeName(ctx context.Context, client *kgo.Client, t DeletedTopic) (kafka.UUID, error) {
	notKept, err := ForecastDeletion(ctx, client, []string{t.Topic})
	if err != nil {
		return kafka.ZeroUUID, err
	}
	if reason := notKept[t.Topic]; reason != "" {
		return kafka.ZeroUUID, fmt.Errorf("renaming that topic would lose its records: %s; pass --as NEW-NAME", reason)
	}
	described, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(client), t.Topic)
	if err != nil {
		return kafka.ZeroUUID, admin.WrapError("describe that topic", err)
	}
	isInterim := len(described.Topics) == 1 && described.Topics[0].ErrorCode == 0 && described.Topics[0].TopicID != t.TopicID
	if !isInterim {
		return kafka.ZeroUUID, fmt.Errorf("someone else has just changed topic %s; run the command again", t.Topic)
	}
	id := described.Topics[0].TopicID
	reservation := extension.Undelete{Name: t.Topic, ID: t.TopicID, As: interimName(t.Topic, id), ReserveOnly: true}
	if _, err := call.UndeleteTopic.Send(ctx, client, reservation); err != nil {
		return id, admin.WrapError("rename that topic to "+reservation.As, err)
	}
	// A deletion by name could hit the undeleted topic, if two operators run the command at once.
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.Topics = []kmsg.DeleteTopicsRequestTopic{{TopicID: id}}
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return id, admin.WrapError("delete that topic", err)
	}
	for _, result := range resp.Topics {
		// The ID is unknown if the client has repeated a request whose response was lost.
		if result.ErrorCode != 0 && result.ErrorCode != kerr.UnknownTopicID.Code {
			return id, admin.WrapError("delete that topic", kerr.ErrorForCode(result.ErrorCode), admin.StringOrEmpty(result.ErrorMessage))
		}
	}
	return id, nil
}

// describeReaders returns the groups that may have positions in a topic, among the groups that the client may describe.
func describeReaders(ctx context.Context, client *kgo.Client, topic string) (readers []groups.Membership, _ error) {
	err := admin.Retry(ctx, client, func() error {
		readers = nil
		listed, missing, err := groups.List(ctx, client, nil)
		if err = cmp.Or(err, missing); err != nil {
			return err
		}
		for _, g := range listed {
			if g.State == "Empty" {
				continue
			}
			m, err := groups.DescribeMembership(ctx, client, "describe group "+g.Group, g.Group)
			if err != nil && !admin.IsDenied(err) {
				return err
			}
			if m.MayHavePositionIn(topic) {
				readers = append(readers, m)
			}
		}
		return nil
	})
	return readers, err
}

// awaitRelease waits until the readers of a deleted topic have given up its partitions, and returns the groups that have not.
// A consumer that has given up a partition reads the committed offset when it gets the partition again.
func awaitRelease(ctx context.Context, client *kgo.Client, topic string, readers []groups.Membership) (stale []string) {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	began := time.Now()
	removedFrom := map[string]bool{}
	hasReleased := func(before groups.Membership) bool {
		now, err := groups.DescribeMembership(ctx, client, "describe group "+before.Group, before.Group)
		if err != nil {
			return false
		}
		if isClassic := now.Epoch == 0; isClassic && time.Since(began) > removalDelay && !removedFrom[now.Group] {
			removedFrom[now.Group] = now.RemoveOwnersOf(ctx, client, topic)
		}
		// The description of a KIP-848 group omits a deleted topic at once, before any member has heard of the deletion.
		isUnaware := before.Epoch > 0 && now.Epoch == before.Epoch
		// A removed member keeps its positions until its next heartbeat, after which it joins again.
		awaitsRejoin := removedFrom[now.Group] && len(now.Members) < len(before.Members)
		return !isUnaware && !awaitsRejoin && !now.MayHavePositionIn(topic)
	}
	for range admin.Attempts(ctx, admin.NoTimeout) {
		readers = slices.DeleteFunc(readers, hasReleased)
		if len(readers) == 0 {
			break
		}
	}
	for _, m := range readers {
		stale = append(stale, m.Group)
	}
	return stale
}

// keep undeletes the interim topic as newName, unless it has no records.
func (i *InterimTopic) keep(ctx context.Context, client *kgo.Client, name, newName string) error {
	list, err := ListDeleted(ctx, client, name)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(list.Topics, func(t DeletedTopic) bool { return t.TopicID == i.TopicID })
	if at < 0 {
		return fmt.Errorf("no broker lists the deleted topic with the id %s", i.TopicID)
	}
	t := list.Topics[at]
	if t.IsEmpty() {
		// A repeated command would otherwise put this empty topic in the place of the undeleted topic.
		err := PurgeDeleted(ctx, client, name, t.TopicID)
		if admin.IsDenied(err) {
			return nil // an application may undelete its topic, but not purge; the empty topic ends with its grace period
		}
		return err
	}
	if err := Undelete(ctx, client, t, newName); err != nil {
		return err
	}
	i.KeptAs = newName
	i.WithAbortedTransactions = t.WithOpenTransactions
	t.Topic = newName
	i.Unrestored = AwaitUndeleted(ctx, client, t, admin.RequestTimeout)
	return nil
}

// ForecastDeletion returns, by topic, why a broker would not keep the topic's records for the grace period if these topics
// were deleted now. Brokers that are down are left out. It needs DESCRIBE on the topics.
func ForecastDeletion(ctx context.Context, client *kgo.Client, topics []string) (map[string]string, error) {
	views, err := admin.CallBrokers(ctx, client, "check the space for deleted topics on", call.ForecastDeletion, topics)
	if err = cmp.Or(err, views.AllFailed()); err != nil {
		return nil, err
	}
	reasons := map[string]string{}
	for _, view := range views.Values {
		for topic, reason := range view {
			reasons[topic] = cmp.Or(reasons[topic], reason)
		}
	}
	return reasons, nil
}

package restore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file decides which offsets a restore sets, and which groups may get a wrong result all the same.

// planGroups sets offsets, Groups, Offsets, Lowered and Doubts.
func (r *Restore) planGroups(ctx context.Context) error {
	var present []groups.GroupLag
	if r.o.Copies() && !r.o.Renames() {
		lags, missing, err := groups.Lags(ctx, r.client, admin.RequestTimeout)
		// A partition that an earlier run has created responds only after its download.
		if err == nil && !r.resumed {
			err = missing
		}
		if err != nil {
			return fmt.Errorf("find the groups that the restore affects: %w; --as works without them", err)
		}
		present = lags
		r.declared, _ = applications.List(ctx, r.client) // without them, more groups are in doubt
	}
	if err := r.chooseOffsets(present); err != nil {
		return err
	}
	createsTopics := slices.ContainsFunc(r.Topics, func(t *RestoredTopic) bool { return !t.Exists })
	if !r.o.Copies() || !createsTopics {
		return nil
	}
	return r.retry(ctx, func() error { return runSteps(ctx, r.checkMayCommit, r.checkStopped, r.checkNoOpenTransactions) })
}

// chooseOffsets is planGroups, given the offsets that the groups have now.
func (r *Restore) chooseOffsets(present []groups.GroupLag) error {
	r.offsets = map[string][]offset{}
	restored := r.topicsBySource()
	atPoint := map[string]map[kafka.TopicPartition]int64{}
	slices.SortFunc(r.coordinators.offsets, func(a, b offset) int {
		return cmp.Or(strings.Compare(a.group, b.group), a.Compare(b.TopicPartition))
	})
	for _, o := range r.coordinators.offsets {
		if atPoint[o.group] == nil {
			atPoint[o.group] = map[kafka.TopicPartition]int64{}
		}
		atPoint[o.group][o.TopicPartition] = o.at
		if t := restored[o.Topic]; t != nil {
			r.restoreOffset(o, t)
		} else if r.rewinds(o.group) {
			r.rewindOffset(o)
		}
	}
	for _, g := range present {
		r.compareWithPoint(g, atPoint[g.Group], restored)
	}
	for _, group := range r.o.Groups {
		if len(r.offsets[group]) == 0 && !r.resumed {
			return fmt.Errorf("%s has no offset of a group %s that applies; check its name", r.sourceName(), group)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(r.offsets)) {
		r.Groups = append(r.Groups, group)
		r.Offsets += len(r.offsets[group])
		r.checkOutputs(group, restored)
		r.checkUncommitted(group)
	}
	return nil
}

func (r *Restore) topicsBySource() map[string]*RestoredTopic {
	topics := map[string]*RestoredTopic{}
	for _, t := range r.Topics {
		topics[t.Source] = t
	}
	return topics
}

// rewinds reports whether a group goes back to the point in the topics that are not restored too.
func (r *Restore) rewinds(group string) bool {
	isChosen := len(r.o.Topics) == 0 || slices.Contains(r.o.Groups, group)
	return isChosen && r.o.Copies() && !r.o.Renames()
}

// doubt notes why a group's application may get a wrong result.
func (r *Restore) doubt(group, format string, args ...any) {
	if reason := fmt.Sprintf(format, args...); !slices.Contains(r.Doubts[group], reason) {
		r.Doubts[group] = append(r.Doubts[group], reason)
	}
}

func (r *Restore) addOffset(o offset) {
	if !o.exact {
		r.doubt(o.group, "its offsets were saved at another time than the records, so it may repeat or skip some")
	}
	r.offsets[o.group] = append(r.offsets[o.group], o)
}

// restoreOffset plans an offset in a restored topic.
func (r *Restore) restoreOffset(o offset, t *RestoredTopic) {
	isChosen := !r.o.Renames() || slices.Contains(r.o.Groups, o.group)
	// Without backup, the restored topic may be one that has taken the name since the point.
	isSameTopic := r.coordinators.topics[o.Topic].ID == t.definition.ID
	if !isChosen || !isSameTopic {
		return
	}
	p := t.Partitions[o.Partition]
	if p.Damage != "" {
		return // the restore does not run
	}
	o.Topic = t.Topic
	if !p.Exact {
		r.doubt(o.group, "it reads %s, which is not restored as it was at the restore point", t.Topic)
	}
	if o.at > p.End {
		// In a copy, the group would be out of range. A client that checks epochs would also report a truncation.
		r.Lowered = append(r.Lowered,
			extension.LoweredOffset{Group: o.group, Topic: o.Topic, Partition: o.Partition, From: o.at, To: p.End})
		o.at, o.leaderEpoch = p.End, p.lastEpoch
	} else if o.at == p.End {
		o.leaderEpoch = min(o.leaderEpoch, p.lastEpoch) // a later epoch has no restored record
	}
	deliveries := o.deliveries
	o.deliveries = nil
	for _, d := range deliveries {
		if d.First < p.End {
			d.Last = min(d.Last, p.End-1)
			o.deliveries = append(o.deliveries, d)
		}
	}
	r.addOffset(o)
}

// rewindOffset plans an offset in a topic that stays as it is.
func (r *Restore) rewindOffset(o offset) {
	if kafka.UUID(r.existing[o.Topic].ID) != r.coordinators.topics[o.Topic].ID {
		r.doubt(o.group, "it does not go back in %s, which was deleted or replaced after the restore point", o.Topic)
		return
	}
	r.addOffset(o)
}

// compareWithPoint handles what a group of a running cluster has done since the point, where it had the offsets atPoint.
func (r *Restore) compareWithPoint(g groups.GroupLag, atPoint map[kafka.TopicPartition]int64, restored map[string]*RestoredTopic) {
	keepsProgress := false
	for _, p := range g.Partitions {
		earlier, hadOffset := atPoint[p.TopicPartition()]
		isRestored := restored[p.Topic] != nil
		hasMoved := p.CommittedOffset >= 0 && (!hadOffset || earlier != p.CommittedOffset)
		switch {
		case !hasMoved || kafka.OwnedByCluster(p.Topic):
		case !isRestored && !r.rewinds(g.Group):
			keepsProgress = true
		case !hadOffset:
			r.doubt(g.Group, "it had no offset in a partition of %s, so its auto.offset.reset decides where it starts", p.Topic)
			if !isRestored { // the offsets in a replaced topic are deleted with it
				r.addOffset(offset{
					group: g.Group, TopicPartition: p.TopicPartition(), at: -1, leaderEpoch: -1, isShare: g.Share, exact: true,
				})
			}
		case !isRestored && earlier < p.LogStart:
			r.doubt(g.Group, "%s no longer has all records that it must read again", p.Topic)
		}
	}
	if !keepsProgress {
		return
	}
	outputs := slices.DeleteFunc(r.outputsOf(g.Group), func(topic string) bool { return restored[topic] == nil })
	if len(outputs) > 0 {
		r.doubt(g.Group, "it writes to %s, and will not write its results since the restore point again; pass it with --group",
			someNames(outputs))
		return
	}
	// Otherwise every busy group of the cluster would be in doubt after the restore of any topic.
	if a := r.declared.OfGroup(g.Group); a != nil && !slices.ContainsFunc(slices.Collect(maps.Keys(restored)), a.MayWrite) {
		return
	}
	r.doubt(g.Group, "it keeps its progress in other topics; if it writes to a restored topic, pass it with --group")
}

// outputsOf returns the topics that a group is known to write to, sorted: those of its transactions, and the internal
// topics of a Streams application. Brokers cannot tell what else an application writes.
func (r *Restore) outputsOf(group string) []string {
	outputs := set[string]{}
	for producer := range r.coordinators.producers[group] {
		maps.Copy(outputs, r.coordinators.outputs[producer])
	}
	for topic := range r.coordinators.topics {
		isOfStreams := strings.HasSuffix(topic, "-changelog") || strings.HasSuffix(topic, "-repartition")
		if isOfStreams && strings.HasPrefix(topic, group+"-") {
			outputs[topic] = true
		}
	}
	// A transaction may have written to a topic that was deleted long before the point.
	maps.DeleteFunc(outputs, func(topic string, _ bool) bool { return r.coordinators.topics[topic].Partitions == 0 })
	return slices.Sorted(maps.Keys(outputs))
}

// checkOutputs doubts a group that goes back to the point, if what it writes does not.
func (r *Restore) checkOutputs(group string, restored map[string]*RestoredTopic) {
	if r.coordinators.inexact[kafka.TransactionTopic] && len(r.coordinators.producers[group]) > 0 {
		r.doubt(group, "the outcome of its last transaction is unknown, so a part of that transaction may be missing")
	}
	outputs := r.outputsOf(group)
	for _, topic := range outputs {
		switch t := restored[topic]; {
		case t == nil:
			r.doubt(group, "it writes to %s, which is not restored and keeps the results since the restore point", topic)
		case !t.exact():
			r.doubt(group, "it writes to %s, which is not restored as it was at the restore point", topic)
		}
	}
	// An operator who names a group has chosen the topics for it. Any other group goes back only because it reads them.
	goesBackUnasked := r.o.Copies() && len(r.o.Topics) > 0 && !slices.Contains(r.o.Groups, group)
	if goesBackUnasked && len(outputs) == 0 {
		r.doubt(group, "it goes back with the topics that it reads, but whatever it has done with their later records stays; "+
			"correct those results yourself, as the backup guide shows under \"Correct the applications downstream\"")
	}
}

// checkUncommitted doubts a group that the operator has named, if the group commits outside transactions and had lag at the
// point. Such a group writes a result first and commits later, so the restored topics can have results beyond its offsets.
func (r *Restore) checkUncommitted(group string) {
	commitsInTransactions := len(r.coordinators.producers[group]) > 0
	if commitsInTransactions || !r.o.Replace || !slices.Contains(r.o.Groups, group) {
		return
	}
	var uncommitted int64
	for _, o := range r.offsets[group] {
		position := r.point.Positions[r.coordinators.topics[o.Topic].ID][o.Partition]
		if o.at >= 0 && o.at < position.End {
			uncommitted += position.End - o.at
		}
	}
	if uncommitted > 0 {
		r.doubt(group, "it commits outside transactions and was behind at the restore point, so it may repeat the results of "+
			"up to %s, unless its application was stopped before the point was taken", humanize.Plural(int(uncommitted), "record"))
	}
}

// checkStopped rejects a restore while a group that it affects has members. They would go on from the positions in their
// memory, and commit those.
func (r *Restore) checkStopped(ctx context.Context) error {
	listed, missing, err := groups.List(ctx, r.client, nil)
	if err = cmp.Or(err, missing); err != nil {
		return err
	}
	replaced := r.replacedNames()
	var running []string
	for _, g := range listed {
		if g.State == "Empty" {
			continue
		}
		membership, err := groups.DescribeMembership(ctx, r.client, "describe group "+g.Group, g.Group)
		if err != nil {
			return err
		}
		isAffected := len(r.offsets[g.Group]) > 0
		for _, member := range membership.Members {
			topics := slices.AppendSeq(slices.Clone(member.Subscribed), maps.Keys(member.Assigned))
			isAffected = isAffected || slices.ContainsFunc(topics, func(topic string) bool { return replaced[topic] })
		}
		if isAffected && len(membership.Members) > 0 {
			running = append(running, g.Group)
		}
	}
	if len(running) > 0 {
		return errMembers(running...)
	}
	return nil
}

func errMembers(groups ...string) error {
	return fmt.Errorf("the restore changes the offsets of groups that have members: %s; stop their applications, wait until "+
		"`stele group list` shows them as Empty, and run the command again", strings.Join(groups, ", "))
}

func (r *Restore) replacedNames() set[string] {
	replaced := set[string]{}
	for _, t := range r.Topics {
		if t.Replaces != kafka.ZeroUUID {
			replaced[t.Topic] = true
		}
	}
	return replaced
}

// checkNoOpenTransactions rejects the replacement of a topic that an open transaction has written to. The transaction
// would lose those records, and its producer could still commit the rest.
func (r *Restore) checkNoOpenTransactions(ctx context.Context) error {
	replaced := r.replacedNames()
	// After an interruption, a transaction may be open because it waits for a copy. It could not end before the restore does.
	if len(replaced) == 0 || r.resumed {
		return nil
	}
	open, err := r.openTransactionsIn(ctx, replaced)
	if err != nil || len(open) == 0 {
		return err
	}
	var writers []string
	for _, t := range open {
		writers = append(writers, t.ID)
	}
	return fmt.Errorf("the restore replaces topics that have open transactions: %s; stop their applications, wait until "+
		"`stele txn list` no longer shows them as Ongoing, and run the command again", someNames(writers))
}

// abortLateTransactions aborts the transactions that have begun in a replaced topic since checkNoOpenTransactions. No transaction
// can add a copy that waits, so each open transaction with the name of such a copy has written to the old topic.
func (r *Restore) abortLateTransactions(ctx context.Context) error {
	waiting := set[string]{}
	for _, t := range r.waitingTopics() {
		waiting[t.Topic] = true
	}
	if len(waiting) == 0 {
		return nil
	}
	var late []transactions.Transaction
	err := r.retry(ctx, func() (err error) {
		late, err = r.openTransactionsIn(ctx, waiting)
		return err
	})
	var aborts errgroup.Group
	for _, t := range late {
		r.warn("the transaction of %s had begun during the restore, and was aborted; restart its producer", t.ID)
		aborts.Go(func() error { return transactions.New(r.client).BeginTermination(ctx, t) })
	}
	if err = cmp.Or(err, aborts.Wait()); err != nil {
		return fmt.Errorf("end the transactions of the replaced topics: %w", err)
	}
	return nil
}

// openTransactionsIn returns the transactions that have written to any of the topics, and are not decided yet.
func (r *Restore) openTransactionsIn(ctx context.Context, topics set[string]) (open []transactions.Transaction, err error) {
	request := kmsg.NewPtrListTransactionsRequest()
	request.StateFilters = []string{"Ongoing"}
	ongoing, missing, err := transactions.New(r.client).List(ctx, request)
	if err = cmp.Or(err, missing); err != nil {
		return nil, err
	}
	for _, listed := range ongoing {
		t, err := transactions.New(r.client).Describe(ctx, listed.ID)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(slices.Collect(maps.Keys(t.Partitions)), func(topic string) bool { return topics[topic] }) {
			open = append(open, t)
		}
	}
	return open, nil
}

// checkMayCommit rejects a user who could replace the topics, but not set their offsets afterwards. The groups would be
// left without offsets. It commits to partition -1, which a broker rejects as unknown once the ACLs allow the request.
func (r *Restore) checkMayCommit(ctx context.Context) error {
	for _, group := range r.Groups {
		topics := set[string]{}
		for _, o := range r.offsets[group] {
			topics[o.Topic] = true
		}
		request := kmsg.NewPtrOffsetCommitRequest()
		request.Group = group
		for topic := range topics {
			request.Topics = append(request.Topics, kmsg.OffsetCommitRequestTopic{
				Topic: topic, TopicID: r.existing[topic].ID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: -1}},
			})
		}
		response, err := request.RequestWith(ctx, r.client)
		if err == nil {
			err = denialIn(response)
		}
		if err != nil {
			return fmt.Errorf("nothing was changed: %w", admin.WrapError("check READ on group "+group+" and its topics", err))
		}
	}
	return nil
}

// denialIn returns the first authorization error of a response, or nil.
func denialIn(response *kmsg.OffsetCommitResponse) error {
	for _, topic := range response.Topics {
		for _, partition := range topic.Partitions {
			if err := kerr.ErrorForCode(partition.ErrorCode); admin.IsDenied(err) {
				return err
			}
		}
	}
	return nil
}

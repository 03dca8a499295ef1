package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// cleanupTimeout bounds the steps that go on after an interruption, because applications are waiting for them.
const cleanupTimeout = 20 * time.Second

// A handover stops the writes to topics of a Stele cluster.
type handover struct {
	client   *kgo.Client
	id       extension.HandoverID
	progress func(string)
	// before is the state of the cluster when the command connected to it.
	before Mirrors
	// attempt is 0 until the command has begun one.
	attempt int64
	// metadataOffset includes the latest step.
	metadataOffset int64

	// These are the results of awaitStandstill.
	partitions       map[kafka.TopicPartition]extension.StoppedPartition
	transactions     []extension.TransactionalID
	coordinatorEpoch int32
	// stopped has the topics that this attempt has stopped.
	stopped map[kafka.UUID]bool
}

// awaitSuccess calls try until it succeeds or the deadline has passed, and returns its last error or that of ctx.
func awaitSuccess(ctx context.Context, deadline time.Time, try func() error) (err error) {
	for range admin.Attempts(ctx, time.Until(deadline)) {
		err = try()
		if err == nil {
			return nil
		}
	}
	return cmp.Or(ctx.Err(), err)
}

// newAttempt sends extension.MirrorNewAttempt.
func newAttempt(ctx context.Context, client *kgo.Client, link string) (extension.MirrorChanged, error) {
	begun, err := call.ChangeMirror.Send(ctx, client, extension.MirrorChange{Link: link, Action: extension.MirrorNewAttempt})
	return begun, admin.WrapError("prepare the link "+link, err)
}

// connectSource sets p.source, after it has checked that the client may stop the writes of the link's source.
func (p *promotion) connectSource(ctx context.Context) error {
	if p.options.Source == nil {
		return errors.New("the source is a Stele cluster, and there is no client for it")
	}
	client, err := p.options.Source(p.link.Bootstrap)
	if err == nil {
		id := extension.HandoverID{To: p.mirrors.clusterID, Link: p.name}
		source := &handover{client: client, id: id, progress: p.options.Progress}
		if err = source.check(ctx, p.link.SourceClusterID); err == nil {
			p.source = source
			return nil
		}
		client.Close()
	}
	return fmt.Errorf("cannot administer the source, for which --source-command-config gives the credentials: %w", err)
}

func (h *handover) check(ctx context.Context, clusterID string) (err error) {
	// The call changes nothing, and needs the same permission as the steps.
	if _, err := call.Standstill.Send(ctx, admin.ViaBootstrap(h.client), extension.StandstillQuery{}); err != nil {
		return admin.WrapError("check for ALTER on the cluster", err)
	}
	h.before, err = Describe(ctx, h.client, extension.MirrorQuery{})
	if err == nil && h.before.clusterID != clusterID {
		return fmt.Errorf("the address leads to the cluster %s, and the link's source is %s", h.before.clusterID, clusterID)
	}
	return cmp.Or(err, h.before.checkAllBrokersMirror())
}

// earlier returns what previous commands have left in effect of the handover.
func (h *handover) earlier() extension.HandoverStatus {
	for _, status := range h.before.Handovers {
		if status.HandoverID == h.id {
			return status
		}
	}
	return extension.HandoverStatus{}
}

// mayHold reports whether this command or an earlier one may have stopped any of the topics.
func (h *handover) mayHold(topics []MirroredTopic) bool {
	held := h.earlier().Topics
	return h.attempt != 0 || slices.ContainsFunc(topics, func(t MirroredTopic) bool {
		_, isHeld := slices.BinarySearch(held, t.Topic)
		return isHeld
	})
}

func (h *handover) hasStopped(topics []MirroredTopic) bool {
	return !slices.ContainsFunc(topics, func(t MirroredTopic) bool { return !h.stopped[t.ID] })
}

// endsOf returns the final end offsets of a topic by partition, or nil if it is not stopped.
func (h *handover) endsOf(t MirroredTopic) (ends []int64) {
	for id := int32(0); ; id++ {
		partition, isStopped := h.partitions[kafka.TopicPartition{Topic: t.Topic, Partition: id}]
		if !isStopped {
			return ends
		}
		ends = append(ends, partition.End)
	}
}

func idsOf(topics []MirroredTopic) (ids []kafka.UUID) {
	for _, t := range topics {
		ids = append(ids, t.ID)
	}
	return ids
}

func (h *handover) send(ctx context.Context, step extension.HandoverStep, topics []kafka.UUID, wholeCluster bool) error {
	changed, err := call.ChangeHandover.Send(ctx, h.client, extension.HandoverChange{
		HandoverID: h.id, Step: step, Attempt: h.attempt, Topics: topics, WholeCluster: wholeCluster,
	})
	h.metadataOffset = changed.MetadataOffset
	return admin.WrapError("change which topics accept writes", err)
}

// stop lets the open transactions of topics end, and then stops all writes. It returns once nothing can change any more.
func (h *handover) stop(ctx context.Context, topics []MirroredTopic, wholeCluster bool, deadline time.Time) error {
	for _, step := range []extension.HandoverStep{extension.HandoverDrain, extension.HandoverStop} {
		if err := h.send(ctx, step, idsOf(topics), wholeCluster); err != nil {
			return err
		}
		if err := h.awaitStandstill(ctx, deadline); err != nil {
			return err
		}
	}
	h.stopped = map[kafka.UUID]bool{}
	for _, t := range topics {
		h.stopped[t.ID] = true
	}
	return nil
}

// awaitStandstill waits until the latest step has taken effect on every broker.
func (h *handover) awaitStandstill(ctx context.Context, deadline time.Time) error {
	return awaitSuccess(ctx, deadline, func() error {
		err := h.readStandstill(ctx)
		if err != nil {
			h.progress(err.Error())
		}
		return err
	})
}

func (h *handover) readStandstill(ctx context.Context) error {
	query := extension.StandstillQuery{HandoverID: h.id, MetadataOffset: h.metadataOffset}
	views, err := admin.AskBrokers(ctx, h.client, "check for writes on",
		func(ctx context.Context, b *kgo.Broker) (extension.Standstill, error) {
			return call.Standstill.Send(ctx, admin.Reconnecting(b), query)
		})
	if err = cmp.Or(err, cmp.Or(views.Missing...)); err != nil {
		return err
	}
	if len(views.Values) == 0 {
		return errors.New("no broker is active")
	}
	h.partitions, h.transactions = map[kafka.TopicPartition]extension.StoppedPartition{}, nil
	for i, view := range views.Values {
		wasNotAsked := func(broker int32) bool { return !slices.Contains(views.Brokers, broker) }
		switch {
		case view.Obstacle != "":
			return fmt.Errorf("broker %d: %s", views.Brokers[i], view.Obstacle)
		case slices.ContainsFunc(view.Brokers, wasNotAsked), view.LeaderEpochs != views.Values[0].LeaderEpochs:
			// Each of two brokers may take the other for the leader of a partition, which nobody has checked then.
			return errors.New("the brokers disagree on the leaders; allow more time")
		}
		for _, p := range view.Partitions {
			h.partitions[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p
		}
		h.transactions = append(h.transactions, view.Transactions...)
		h.coordinatorEpoch = max(h.coordinatorEpoch, view.CoordinatorEpoch)
	}
	return nil
}

// AbandonHandovers makes a cluster accept the writes and the applications that promotions and switchovers have stopped. It
// does not ask the other clusters, so topics that those have promoted are then writable in both. Mirrors stay read-only.
func AbandonHandovers(ctx context.Context, client *kgo.Client) error {
	_, err := call.ChangeHandover.Send(ctx, client, extension.HandoverChange{Step: extension.HandoverAbandon})
	return admin.WrapError("reopen the cluster", err)
}

// DiagnoseHandover returns why a switchover or a promotion holds up an application that writes to topic, or "" if it finds
// no such cause. The topic is "" for an application that only reads.
func DiagnoseHandover(ctx context.Context, client *kgo.Client, topic string) string {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	view, err := call.MirrorStatus.Send(ctx, admin.ViaBootstrap(client), extension.MirrorQuery{})
	if err != nil {
		return ""
	}
	mirrors := Merge([]extension.MirrorStatus{view})
	for _, h := range mirrors.Handovers {
		if h.Closed || slices.Contains(h.Topics, topic) {
			state, _ := mirrors.DescribeHandover(h)
			return fmt.Sprintf("this cluster %s; see `stele mirror status`, and check where the bootstrap address leads", state)
		}
	}
	return ""
}

// UnfinishedReturn returns the link with which a switchover back to this cluster has promoted the topics, while the
// handover h of the previous switchover still turns applications away. Otherwise it returns "".
func (m Mirrors) UnfinishedReturn(h extension.HandoverStatus) (link string) {
	if !h.Closed || len(h.Topics) > 0 {
		return ""
	}
	for _, candidate := range m.Links {
		if candidate.SourceClusterID != h.To {
			continue
		}
		if candidate.State != extension.MirrorPromoted {
			return "" // this cluster is a standby, and any promoted link is left from an earlier switchover
		}
		link = candidate.Name
	}
	return link
}

// DescribeHandover returns what a handover means, to follow the words "this cluster", and what an operator can do.
func (m Mirrors) DescribeHandover(h extension.HandoverStatus) (state, advice string) {
	const ifLost = "if that cluster is lost, run `stele mirror resume --applications` here"
	topics := humanize.Plural(len(h.Topics), "topic")
	switch returnLink := m.UnfinishedReturn(h); {
	case h.Demotes:
		return fmt.Sprintf("rejects writes to %s, whose promotion is being undone", topics),
			fmt.Sprintf("repeat `stele mirror follow %s`, or keep the topics promoted with `stele mirror resume --applications`", h.Link)
	case returnLink != "":
		return fmt.Sprintf("turns applications away, and the switchover from the cluster %s back to it is unfinished", h.To),
			fmt.Sprintf("repeat `stele mirror switchover %s` here; %s", returnLink, ifLost)
	case len(h.Topics) == 0:
		// Until a switchover back promotes the topics, only the other cluster knows of that switchover.
		return fmt.Sprintf("turns applications away, because they were switched over to the cluster %s", h.To),
			"if a switchover back to this cluster was interrupted, which `stele mirror status` in that cluster shows, repeat " +
				"it here; if consumers are to read this standby, run `stele mirror resume --applications` once all applications have moved"
	case h.Closed:
		return fmt.Sprintf("turns applications away, and its switchover to the cluster %s is unfinished", h.To),
			fmt.Sprintf("in that cluster, repeat `stele mirror switchover %s`, or undo it with `stele mirror follow %[1]s`; %s",
				h.Link, ifLost)
	}
	return fmt.Sprintf("holds up writes to %s for their promotion in the cluster %s", topics, h.To),
		fmt.Sprintf("if they are promoted, `stele mirror follow` here makes them follow; otherwise repeat the command in "+
			"that cluster, or undo it there with `stele mirror follow %s`; %s", h.Link, ifLost)
}

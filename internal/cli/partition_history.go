package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/ledger"
)

// partitionHistory is how a partition's log came to be what it is. Numbers that are not known are -1.
type partitionHistory struct {
	Topic       string          `json:"topic"`
	Partition   int32           `json:"partition"`
	Leader      int32           `json:"leader"`
	LeaderEpoch int32           `json:"leaderEpoch"`
	Replicas    []int32         `json:"replicas"`
	ISR         []int32         `json:"isr"`
	Epochs      []epochView     `json:"epochs"`
	Events      []*ledger.Event `json:"events"`
	Gaps        []string        `json:"gaps,omitempty"`
}

// epochView is one leader epoch. Offsets and the first record are those of the leader's log as it is now; the rest is
// from the ledger.
type epochView struct {
	Epoch       int32      `json:"epoch"`
	StartOffset int64      `json:"startOffset"`
	EndOffset   int64      `json:"endOffset"`
	FirstRecord *time.Time `json:"firstRecordTime"`
	Leader      int32      `json:"leader"`
	Elected     *time.Time `json:"elected"`
	Unclean     bool       `json:"unclean"`
	Cause       string     `json:"cause,omitempty"`
}

func newPartitionHistory(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "history TOPIC PARTITION",
		Short: "Show a partition's leader epochs, and its changes of in-sync replicas and truncations",
		Long: `Show a partition's leader epochs: which offsets of the log each has written, who led,
since when and why; then its changes of in-sync replicas, truncations and moves of the
log start. An epoch without offsets wrote nothing that is still in the log.

Apache Kafka tells the epochs, their offsets and the times of their first records.`,
		Example: `  stele partition history orders 3
  stele partition history orders-3 --output json`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if at := strings.LastIndexByte(args[0], '-'); len(args) == 1 { // as output names partitions
				if at <= 0 {
					return usagef("partition history: PARTITION is missing: write orders 3, or orders-3")
				}
				args = []string{args[0][:at], args[0][at+1:]}
			}
			partition, err := strconv.ParseUint(args[1], 10, 31)
			if err != nil {
				return usagef("partition history: %s is not the number of a partition: write TOPIC PARTITION, such as orders 3", args[1])
			}
			return e.atCluster(cmd, func(ctx context.Context, client *kgo.Client) error {
				h, err := e.historyOf(ctx, client, kafka.TopicPartition{Topic: args[0], Partition: int32(partition)})
				if err != nil {
					return err
				}
				return e.showHistory(h)
			})
		},
	}
}

func (e *env) historyOf(ctx context.Context, client *kgo.Client, at kafka.TopicPartition) (*partitionHistory, error) {
	what := fmt.Sprintf("history of %s-%d", at.Topic, at.Partition)
	topics, err := kadm.NewClient(client).ListTopicsWithInternal(ctx, at.Topic)
	if err == nil {
		err = topics[at.Topic].Err
	}
	if err != nil {
		return nil, failed(what, err)
	}
	p, ok := topics[at.Topic].Partitions[at.Partition]
	if !ok {
		return nil, fmt.Errorf("%s: no such partition: the topic has %d, numbered from 0", what, len(topics[at.Topic].Partitions))
	}
	h := &partitionHistory{Topic: at.Topic, Partition: at.Partition, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, Replicas: p.Replicas, ISR: orEmpty(p.ISR), Events: []*ledger.Event{}}
	h.epoch(p.LeaderEpoch).Leader = p.Leader
	var events []*ledger.Event
	reader := newLedgerReader(client)
	events, h.Gaps = reader.evidence(ctx)
	e.incomplete(reader.missing)
	if err := h.readEpochs(ctx, client, partitionLeader{topics[at.Topic].ID, at.Topic, at.Partition, p.Leader}); err != nil {
		h.Gaps = append(h.Gaps, failed("ask the leader for the offsets of epochs", err).Error())
		e.incomplete(offsetsMissing(at.Topic))
	}
	for _, e := range eventsOfLog(events, at) {
		switch e.Kind {
		case ledger.Election:
			election := ledger.Decode[ledger.ElectionInfo](e)
			if v := h.epoch(election.LeaderEpoch); v.Elected == nil {
				v.Leader, v.Elected, v.Cause = election.ToLeader, &e.Time, e.Cause
			}
		case ledger.UncleanElection:
			h.epoch(ledger.Decode[ledger.UncleanElectionInfo](e).LeaderEpoch).Unclean = true
			fallthrough
		case ledger.ISRChange, ledger.Truncation, ledger.LogStart, ledger.Disk, ledger.Admin:
			h.Events = append(h.Events, e)
		}
	}
	return h, nil
}

// epoch finds or adds the row of an epoch. It is good until the next call.
func (h *partitionHistory) epoch(epoch int32) *epochView {
	i, found := slices.BinarySearchFunc(h.Epochs, epoch, func(v epochView, epoch int32) int { return int(v.Epoch - epoch) })
	if !found {
		h.Epochs = slices.Insert(h.Epochs, i, epochView{Epoch: epoch, StartOffset: -1, EndOffset: -1, Leader: -1})
	}
	return &h.Epochs[i]
}

// readEpochs walks the leader's epoch cache from the newest down: an epoch starts where the one before it ends (KIP-101).
func (h *partitionHistory) readEpochs(ctx context.Context, client *kgo.Client, at partitionLeader) error {
	if at.leader < 0 {
		return kerr.LeaderNotAvailable
	}
	logStart, err := at.logStart(ctx, client)
	if err != nil {
		return err
	}
	epoch, end, err := at.endOfEpoch(ctx, client, h.LeaderEpoch)
	for err == nil && epoch >= 0 && end > logStart {
		v := h.epoch(epoch)
		v.EndOffset = end
		if epoch, end, err = at.endOfEpoch(ctx, client, epoch-1); err == nil {
			if v.StartOffset = max(end, logStart); v.StartOffset < v.EndOffset {
				v.FirstRecord = at.timeOf(ctx, client, v.StartOffset)
			}
		}
	}
	return err
}

func (e *env) showHistory(h *partitionHistory) error {
	e.say("%s-%d  leader %s  leader epoch %d  replicas %s  in sync %s", h.Topic, h.Partition, orDash(int64(h.Leader)), h.LeaderEpoch, joinInts(h.Replicas), joinInts(h.ISR))
	t := table{header: []string{"  EPOCH", "OFFSETS", "FIRST RECORD", "LEADER", "SINCE", "CAUSE"}}
	for _, v := range h.Epochs {
		offsets := "-"
		if v.StartOffset >= 0 {
			offsets = fmt.Sprintf("[%d, %d)", v.StartOffset, v.EndOffset)
		}
		if v.Unclean {
			v.Cause = "UNCLEAN: " + v.Cause
		}
		t.add(fmt.Sprint("  ", v.Epoch), offsets, timeText(v.FirstRecord), orDash(int64(v.Leader)), timeText(v.Elected), orNone(v.Cause))
	}
	if err := e.show(h, t); err != nil || e.output == "json" {
		return err
	}
	return e.showEvidence(h.Events, h.Gaps)
}

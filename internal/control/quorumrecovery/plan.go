package quorumrecovery

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// How far a recovery skips ahead, for each generation between the surviving metadata and the new quorum.
const (
	// LeaderEpochGap is added to the highest known leader epoch and partition epoch of each partition.
	LeaderEpochGap = 100_000
	// ProducerIDGap is a million blocks, and less than a thousandth of the range of a tier incarnation.
	ProducerIDGap = 1_000_000_000
	// OffsetGap is added to the metadata log's end offset, and thereby to all future broker epochs.
	OffsetGap = 1_000_000_000
)

// maxClockSkew is how much older than the last metadata record a report may appear to be.
const maxClockSkew = time.Hour

// Options are the inputs of a recovery.
type Options struct {
	// ClusterID and Node identify the controller that becomes the only voter. It must be among the Reports.
	ClusterID string
	Node      int32
	// Directory is the ID that replaces that of the node's metadata directory.
	Directory kafka.UUID
	Reports   []Report
	// Lost lists the nodes whose disks are gone. Each node in the metadata must be here or have a report.
	Lost []int32
	// AfterEpoch is a quorum epoch that the cluster is known to have reached, in case no report records it.
	AfterEpoch int32
	// RestorePoint is nil if the cluster has no bucket.
	RestorePoint *RestorePoint
	// AdmitsNode reports whether a credential has the user and the password with which Node logs in to other nodes. It is only
	// needed with a RestorePoint.
	AdmitsNode func(*metadata.UserScramCredentialRecord) bool
}

// Plan is the new metadata, and a description of how it differs from the surviving one.
type Plan struct {
	Nodes []NodeSummary `json:"nodes"`
	// Source is the node with the newest copy of the metadata.
	Source         int32 `json:"source"`
	QuorumEpoch    int32 `json:"quorumEpoch"`
	NextProducerID int64 `json:"nextProducerId"`
	// Partitions has every partition, sorted by topic name and index.
	Partitions []Partition `json:"partitions"`
	// Warnings name what the operator must review.
	Warnings []string `json:"warnings"`
	// Reset lists the other surviving controllers, which need `stele quorum reset` before they start.
	Reset    []int32        `json:"reset"`
	Metadata *metadata.Copy `json:"-"`
}

// NodeSummary describes a report. The position is -1 if the node has no copy of the metadata.
type NodeSummary struct {
	Node              int32 `json:"node"`
	MetadataEpoch     int32 `json:"metadataEpoch"`
	MetadataEndOffset int64 `json:"metadataEndOffset"`
	Replicas          int   `json:"replicas"`
}

// planner holds the state of New.
type planner struct {
	Options
	plan           *Plan
	warnedOutdated bool // see warnIfOutdated
	old            *metadata.Image
	next           *metadata.Delta
	state          metadata.ClusterState // of the new metadata
	err            error                 // the first failure of add
	reports        map[int32]*Report
	// generations is how many generations the new quorum is ahead of the surviving metadata.
	generations int64
}

// New computes a recovery. It fails if the reports are inconsistent, outdated or incomplete, or if none has metadata.
func New(o Options) (*Plan, error) {
	p := &planner{Options: o, plan: &Plan{Partitions: []Partition{}, Warnings: []string{}, Reset: []int32{}}}
	source, err := p.readReports()
	if err != nil {
		return nil, err
	}
	p.old, err = source.Image()
	if err != nil {
		return nil, fmt.Errorf("the metadata in the report of node %d is corrupt: %w", p.plan.Source, err)
	}
	if err := p.checkComplete(); err != nil {
		return nil, err
	}
	highest := max(o.AfterEpoch, source.Epoch)
	for _, r := range o.Reports {
		highest = max(highest, r.QuorumEpoch)
	}
	if highest > math.MaxInt32-2*metadata.EpochsPerGeneration {
		return nil, fmt.Errorf("quorum epoch %d is too high to start another generation", highest)
	}
	p.plan.QuorumEpoch = metadata.GenerationStart(highest) + metadata.EpochsPerGeneration
	p.generations = int64(p.plan.QuorumEpoch-metadata.GenerationStart(source.Epoch)) / metadata.EpochsPerGeneration

	// Without their registrations, nodes of the old cluster are rejected until they restart.
	p.next = metadata.NewDelta(p.old)
	for id, b := range p.old.Brokers().All() {
		p.add(&metadata.UnregisterBrokerRecord{BrokerID: id, BrokerEpoch: b.Epoch})
		p.warnOfForgottenMode(b)
	}
	for id := range p.old.Controllers().All() {
		p.add(&metadata.UnregisterControllerRecord{ControllerID: id})
	}
	p.plan.NextProducerID = max(p.old.NextProducerID(), p.old.FirstProducerID()) + p.generations*ProducerIDGap
	p.add(&metadata.ProducerIDsRecord{BrokerID: -1, BrokerEpoch: -1, NextProducerID: p.plan.NextProducerID})
	p.state = p.old.ClusterState()
	p.takeAccess(source)
	p.pauseRetention()
	p.add(p.state.Record())
	p.pauseMirrors()
	p.topics()
	if p.err != nil {
		return nil, p.err
	}
	end := source.EndOffset + p.generations*OffsetGap
	p.plan.Metadata, err = metadata.NewCopy(p.next.Apply(end-1, p.plan.QuorumEpoch))
	if err != nil {
		return nil, err
	}
	p.plan.Metadata.Timestamp, p.plan.Metadata.KRaftVersion = source.Timestamp, source.KRaftVersion
	return p.plan, nil
}

// pauseRetention keeps the surviving settings from deleting records until an operator has checked them. A retention.ms
// that was raised after this copy of the metadata would otherwise apply again as soon as the brokers start.
func (p *planner) pauseRetention() {
	latest := slices.MaxFunc(p.Reports, func(a, b Report) int { return a.Time.Compare(b.Time) })
	p.state.RetentionPausedUntil = latest.Time.Add(metadata.RetentionPause).UnixMilli()
}

func (p *planner) add(rec metadata.Record) {
	if p.err == nil {
		p.err = p.next.Replay(rec, p.old.Offset())
	}
}

func (p *planner) warn(format string, args ...any) {
	p.plan.Warnings = append(p.plan.Warnings, fmt.Sprintf(format, args...))
}

// readReports validates the reports, and returns the newest copy of the metadata.
func (p *planner) readReports() (source *metadata.Copy, err error) {
	p.Reports = slices.SortedFunc(slices.Values(p.Reports), func(a, b Report) int {
		return cmp.Compare(a.Node, b.Node)
	})
	p.reports = map[int32]*Report{}
	var lastRecord int64
	for i := range p.Reports {
		r := &p.Reports[i]
		switch {
		case r.Version != ReportVersion:
			return nil, fmt.Errorf("a report has format version %d, not %d: create it with `stele quorum report` "+
				"of this release", r.Version, ReportVersion)
		case r.ClusterID != p.ClusterID:
			return nil, fmt.Errorf("the report of node %d is of cluster %s, not %s", r.Node, r.ClusterID, p.ClusterID)
		case p.reports[r.Node] != nil:
			return nil, fmt.Errorf("node %d has two reports: pass only the latest", r.Node)
		case slices.Contains(p.Lost, r.Node):
			return nil, fmt.Errorf("node %d has a report, so it is not lost: remove it from --lost", r.Node)
		}
		p.reports[r.Node] = r
		summary := NodeSummary{Node: r.Node, MetadataEpoch: -1, MetadataEndOffset: -1, Replicas: len(r.Replicas)}
		if r.Metadata != nil {
			summary.MetadataEpoch, summary.MetadataEndOffset = r.Metadata.Epoch, r.Metadata.EndOffset
			lastRecord = max(lastRecord, r.Metadata.Timestamp)
		}
		p.plan.Nodes = append(p.plan.Nodes, summary)
		if r.Metadata.Newer(source) {
			source, p.plan.Source = r.Metadata, r.Node
		}
		if r.MetadataError != "" {
			p.warn("the metadata on node %d is unreadable: %s", r.Node, r.MetadataError)
		}
		if r.Controller && r.Node != p.Node {
			p.plan.Reset = append(p.plan.Reset, r.Node)
		}
	}
	for _, r := range p.Reports {
		if r.Time.Add(maxClockSkew).UnixMilli() < lastRecord {
			return nil, fmt.Errorf("the report of node %d was made at %s, before the last metadata record: "+
				"create it again", r.Node, r.Time.Format(time.RFC3339))
		}
	}
	switch {
	case p.reports[p.Node] == nil:
		return nil, fmt.Errorf("the report of this node (%d) is missing: create it with `stele quorum report`", p.Node)
	case source == nil:
		return nil, errors.New("no report has a copy of the metadata: add the report of a controller, of a " +
			"controller's backup, or of a broker that was stopped with SIGTERM")
	}
	return source, nil
}

// checkComplete fails if a known node is neither reported nor lost. Its replicas could be the only complete ones, and
// would be truncated when it returns.
func (p *planner) checkComplete() error {
	known := map[int32]bool{}
	for id := range p.old.Brokers().All() {
		known[id] = true
	}
	for id := range p.old.Controllers().All() {
		known[id] = true
	}
	for _, topic := range p.old.Topics().All() {
		for _, partition := range topic.Partitions().All() {
			for _, id := range partition.Replicas {
				known[id] = true
			}
		}
	}
	missing := slices.DeleteFunc(slices.Sorted(maps.Keys(known)), func(id int32) bool {
		return p.reports[id] != nil || slices.Contains(p.Lost, id)
	})
	if len(missing) > 0 {
		return fmt.Errorf("there is no report of node %s: add the report of every node whose disks are readable, and "+
			"name the others with --lost, which gives up the records that only they have", humanize.IDs(missing))
	}
	// A broker that joined after the surviving metadata is unknown here, so Lost may name more nodes.
	p.Lost = slices.Compact(slices.Sorted(slices.Values(p.Lost)))
	return nil
}

// warnOfForgottenMode warns if a broker is out of service. The mode is part of its registration, and ends with that.
func (p *planner) warnOfForgottenMode(b *metadata.BrokerRegistration) {
	switch b.Mode {
	case extension.Draining:
		p.warn("broker %d was being removed, and would get replicas again; if you start it, repeat "+
			"`stele broker remove %[1]d`", b.ID)
	case extension.Maintenance:
		p.warn("broker %d was in maintenance, and will be in service when it starts; until then, the balancer counts "+
			"it as gone after balancer.broker.gone.ms", b.ID)
	}
}

package restorepoint

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// prepareTimeout includes connecting. A broker that exceeds it is left out before any other broker holds.
	prepareTimeout = 2 * time.Second
	stepTimeout    = 10 * time.Second
	// maxLinkPointAge keeps a very short backup interval from rejecting the point of a healthy link.
	maxLinkPointAge = time.Minute
)

// attempt is one try of the taker to take a point. Its methods are called in the order capture, upload and finish.
type attempt struct {
	*Service
	id      string
	members []*member
	// wait is how long the attempt waits for the holds.
	wait time.Duration

	// The following are set by capture. instant is when all members that have held were holding.
	instant time.Time
	// image is metadata from after the instant, and point has the taker's metadata at the instant, without positions.
	image *metadata.Image
	point *tier.Point
	// metadataDoubt says why the metadata may have been different at the instant, or is empty.
	metadataDoubt string
	// mirrors has each mirror as it is in the restore point of its link.
	mirrors map[kafka.UUID]extension.PointTopic
}

// member is what the taker knows about one broker in an attempt.
type member struct {
	id int32
	// failure is the error of a step. The broker gets no further steps.
	failure error
	// held is set if the broker was holding at the instant.
	held bool
	// captured has the positions that the broker has noted. uploaded is nil until the uploads begin, and then has those
	// whose records are in the store.
	captured, uploaded positions
}

type positions map[kafka.TopicIDPartition]extension.PointPartition

func positionsIn(result extension.PointStepResult) positions {
	all := make(positions, len(result.Partitions))
	for _, p := range result.Partitions {
		all[kafka.TopicIDPartition{TopicID: p.TopicID, Partition: p.Partition}] = p
	}
	return all
}

func (s *Service) newAttempt() *attempt {
	a := &attempt{Service: s, id: rand.Text(), wait: waitAfter(s.slowest)}
	for id, broker := range s.o.Image().Brokers().All() {
		if !broker.Fenced {
			a.members = append(a.members, &member{id: id})
		}
	}
	return a
}

// send performs a step on one broker. The result is zero if this step or an earlier step has failed there.
func (a *attempt) send(ctx context.Context, m *member, action extension.PointAction) (result extension.PointStepResult) {
	if m.failure != nil {
		return result
	}
	timeout := stepTimeout
	if action == extension.PreparePoint {
		timeout = prepareTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	step := extension.PointStep{Attempt: a.id, Action: action, RecoveryPoint: a.Status().RecoveryPoint, WaitMs: a.wait.Milliseconds()}
	if m.id == a.o.BrokerID {
		result, m.failure = a.Step(ctx, step)
	} else {
		result, m.failure = a.o.Send(ctx, m.id, step)
	}
	return result
}

// eachMember calls f for all members concurrently, and waits for the calls.
func (a *attempt) eachMember(f func(*member)) {
	var calls sync.WaitGroup
	for _, m := range a.members {
		calls.Go(func() { f(m) })
	}
	calls.Wait()
}

var errRestoring = errors.New("the cluster awaits a restore, or its restore is not finished")

// restoring reports whether the cluster lacks some of its own backup. Such a state must not become the latest point.
func (s *Service) restoring(img *metadata.Image) bool {
	for name, topic := range img.Topics().All() {
		if img.RestoreSource(name).Topic == topic.ID {
			return true
		}
	}
	return s.o.Tier.WhyApplicationsWait(img) != ""
}

// capture makes the brokers note their positions at one instant, and reads the metadata.
func (a *attempt) capture(ctx context.Context) error {
	// A change that an operator has made just before asking for the point must be in it.
	if _, err := a.currentImage(ctx); err != nil {
		return err
	}
	a.eachMember(func(m *member) { a.send(ctx, m, extension.PreparePoint) })
	var timestamp time.Time
	var atInstant *metadata.Image
	a.holdAll(ctx, func() { a.instant, timestamp, atInstant = time.Now(), a.o.Now(), a.o.Image() })
	// The brokers have kept what the links' points need, up to the points that are stored now.
	mirrored := a.readLinkPoints(atInstant)

	// A broker that has not heard of its successor reports a high watermark that the successor has long passed. The
	// taker's own metadata may be just as old, so only the controller can tell.
	after, err := a.currentImage(ctx)
	if err != nil {
		return err
	}
	if a.restoring(atInstant) || a.restoring(after) {
		return errRestoring
	}
	a.image = after
	a.point = a.o.Tier.NewPoint(atInstant, a.o.Credentials)
	if a.o.Credentials {
		a.point.Metadata.FirstCredentials = a.o.FirstCredentials
	}
	a.point.Mirrored = mirrored
	a.point.Time = timestamp.UnixMilli()
	a.point.IntervalMs = a.interval().Milliseconds()
	a.checkNewPartitions(atInstant)
	a.omitDownloadingCopies()
	return nil
}

// readLinkPoints sets mirrors, and returns tier.Point.Mirrored. A link copies each partition separately, so the high watermarks
// of mirrors are no state that their source ever had.
func (a *attempt) readLinkPoints(img *metadata.Image) (mirrored []extension.SourcePoint) {
	a.mirrors = map[kafka.UUID]extension.PointTopic{}
	for name, link := range img.MirrorLinks().All() {
		stored := a.o.LinkPoint(name)
		if stored != nil && stored.NotOffered {
			// Apache Kafka never says what it had at one instant. The backup would be overdue for as long as the link exists,
			// so it takes these mirrors as this cluster has them, like any other topic.
			continue
		}
		var used extension.SourcePoint
		for topic, state := range img.TopicsOf(link) {
			// A topic that the source no longer has is in none of its points, and no longer changes.
			if !state.ReadOnly() || state.Failure.SourceIsGone() || !a.backsUp() {
				continue
			}
			atPoint := img.TopicAtPoint(state, stored)
			if atPoint.Lacking == "" {
				atPoint.Time = max(atPoint.Time, stored.Time)
			}
			a.mirrors[topic.ID] = atPoint
			if atPoint.Lacking == "" {
				used.Topics = append(used.Topics, extension.PointTopic{Topic: topic.Name, ID: topic.ID, Committing: atPoint.Committing})
				used.Groups = stored.Groups
			}
		}
		if len(used.Topics) > 0 {
			mirrored = append(mirrored, used)
		}
	}
	return mirrored
}

// atLinkPoint returns the position of a partition that the backup restores, given the position during the hold. It returns why the
// result is no state of the source, or "".
func (a *attempt) atLinkPoint(id kafka.TopicIDPartition, held extension.PointPartition, reliedTo int64) (_ tier.Position, problem string) {
	captured := tier.Position{Start: held.Start, End: held.End, LastEpoch: held.LastEpoch}
	topic, isMirror := a.mirrors[id.TopicID]
	atPoint := topic.Position(id.Partition)
	switch {
	case !isMirror:
		return captured, ""
	case topic.Lacking != "":
		return captured, topic.Lacking
	case atPoint.End > captured.End:
		return captured, "the link has just completed a later restore point"
	case atPoint.End < min(reliedTo, captured.End):
		return captured, "it was compacted with records from after the link's restore point"
	case atPoint.End < captured.End && a.o.Now().Sub(time.UnixMilli(topic.Time)) > max(a.interval(), maxLinkPointAge):
		// The backup would otherwise claim the present time, and a restore would drop the records since the link's point.
		return captured, "the restore point of its link is older than the backup interval"
	case atPoint.End <= captured.Start:
		return tier.Position{Start: atPoint.End, End: atPoint.End, LastEpoch: -1}, ""
	}
	return tier.Position{Start: captured.Start, End: atPoint.End, LastEpoch: atPoint.LastEpoch}, ""
}

func (a *attempt) currentImage(ctx context.Context) (*metadata.Image, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	img, err := a.o.CurrentImage(ctx)
	if errors.Is(err, call.ErrNeedsStele) {
		a.metadataDoubt = "the active controller is Apache Kafka, which cannot confirm the leaders"
		return a.o.Image(), nil
	} else if err != nil {
		return nil, fmt.Errorf("the controller has not confirmed the leaders: %w", err)
	}
	return img, nil
}

// member returns the member with a broker ID, or nil.
func (a *attempt) member(id int32) *member {
	for _, m := range a.members {
		if m.id == id {
			return m
		}
	}
	return nil
}

// checkNewPartitions sets metadataDoubt if a partition that the taker did not know at the instant may have had records.
func (a *attempt) checkNewPartitions(atInstant *metadata.Image) {
	for name, topic := range a.image.Topics().All() {
		known := 0
		if earlier, existed := atInstant.TopicByID(topic.ID); existed {
			known = earlier.NumPartitions()
		}
		for partition := int32(known); int(partition) < topic.NumPartitions() && a.image.BackupAllowed(name); partition++ {
			state, _ := topic.Partition(partition)
			leader, id := a.member(state.Leader), kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition}
			wasEmpty := state.LeaderEpoch == 0 && leader != nil && leader.held && leader.captured[id].End == 0
			if !wasEmpty {
				a.metadataDoubt = fmt.Sprintf("%s-%d has just been created", name, partition)
			}
		}
	}
}

// omitDownloadingCopies leaves out the topics that a restore is still filling. Their records are in the store, and the download
// of a large topic would otherwise leave the whole cluster without a complete point for hours.
func (a *attempt) omitDownloadingCopies() {
	isDownloading := func(topic tier.TopicDefinition) bool {
		if !topic.BackedUp || !a.image.RestoreSource(topic.Name).Active() {
			return false
		}
		for partition := range topic.Partitions {
			hasCaptured := func(m *member) bool {
				_, captured := m.captured[kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition}]
				return captured
			}
			if !slices.ContainsFunc(a.members, hasCaptured) {
				return true
			}
		}
		return false
	}
	all := len(a.point.Metadata.Topics)
	a.point.Metadata.Topics = slices.DeleteFunc(a.point.Metadata.Topics, isDownloading)
	a.point.Topics -= all - len(a.point.Metadata.Topics)
}

// holdAll makes the members hold, calls atInstant, and releases them.
func (a *attempt) holdAll(ctx context.Context, atInstant func()) {
	hold := func(m *member) { a.send(ctx, m, extension.HoldPoint) }
	a.slowest = holdTogether(a.members, a.wait, hold, atInstant, func(m *member, inTime bool) {
		result := a.send(ctx, m, extension.ReleasePoint)
		m.held = inTime && result.Held
		m.captured = positionsIn(result)
	})
}

// upload waits until the brokers have uploaded the records of their positions, for about limit at most.
func (a *attempt) upload(ctx context.Context, limit time.Duration) {
	deadline := time.Now().Add(limit)
	a.eachMember(func(m *member) {
		result := a.send(ctx, m, extension.UploadPoint)
		for result.Uploading && time.Now().Before(deadline) {
			result = a.send(ctx, m, extension.UploadPoint)
		}
		m.uploaded = positionsIn(result)
	})
}

// finish lets the brokers release their views of the logs, and tells them until when the cluster is backed up.
func (a *attempt) finish(ctx context.Context) {
	a.eachMember(func(m *member) { a.send(ctx, m, extension.FinishPoint) })
}

// result returns the point as far as the attempt has come. obstacle says what another attempt could do better, or is empty.
func (a *attempt) result() (_ *tier.Point, obstacle string) {
	point := *a.point
	affected := 0
	for _, topic := range point.Metadata.Topics {
		for partition := range topic.Partitions {
			id := kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition}
			var problem string
			if point.NeedsPosition(topic) {
				problem = a.addPosition(&point, topic.Name, id)
			}
			if problem != "" {
				obstacle = cmp.Or(obstacle, problem)
				affected++
			}
			neverExact := point.WithoutBackup && (topic.Tiered() || point.NeedsPosition(topic))
			if problem != "" || neverExact {
				point.Lacks = append(point.Lacks, id)
			}
		}
	}
	if affected > 1 {
		obstacle += fmt.Sprintf(" (%s are affected)", humanize.Plural(affected, "partition"))
	}
	point.Complete = !point.WithoutBackup && len(point.Lacks) == 0
	return &point, obstacle
}

// addPosition adds a partition's position to the point, if its leader has supplied one. It returns why the position is
// missing or may not be that of the instant, or "".
func (a *attempt) addPosition(point *tier.Point, topic string, id kafka.TopicIDPartition) (problem string) {
	name := kafka.TopicPartition{Topic: topic, Partition: id.Partition}
	current, exists := a.image.TopicByID(id.TopicID)
	if !exists {
		return fmt.Sprintf("%s has just been deleted", name)
	}
	state, _ := current.Partition(id.Partition)
	leader := a.member(state.Leader)
	if leader == nil {
		return fmt.Sprintf("%s has no leader", name)
	}
	position, captured := leader.captured[id]
	_, uploaded := leader.uploaded[id]
	switch {
	case leader.failure != nil:
		return fmt.Sprintf("broker %d does not take part: %v", leader.id, leader.failure)
	case !captured:
		return fmt.Sprintf("broker %d is not ready as the leader of %s", leader.id, name)
	case position.LeaderEpoch != state.LeaderEpoch:
		return fmt.Sprintf("the leader of %s has just changed", name)
	case leader.uploaded != nil && !uploaded:
		return fmt.Sprintf("broker %d has not uploaded %s", leader.id, name)
	}
	restored, mirrorProblem := a.atLinkPoint(id, position, leader.uploaded[id].ReliedTo)
	point.SetPosition(id, restored)
	switch {
	case point.WithoutBackup:
		return "" // no broker has held, and no common instant is promised
	case mirrorProblem != "":
		return fmt.Sprintf("the mirror %s has no state of its source at one instant: %s", name, mirrorProblem)
	case !leader.held:
		return fmt.Sprintf("broker %d does not respond within %s", leader.id, a.wait)
	}
	return a.metadataDoubt
}

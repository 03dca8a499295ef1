package mirror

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

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A forced promotion derives each step from the states of the topics, so running it again resumes it. See
// docs/design/forced-promotion.md.

const (
	// forceReportTimeout bounds each wait that a forced promotion needs only for its report.
	forceReportTimeout = 5 * time.Second
	// planPatience is how long a plan must lack a topic before that is believed. While the source is alive, the point
	// can advance between the responses of two brokers.
	planPatience = 500 * time.Millisecond
	// maxUnaskedLoss is how much older than the mirrored records a restore point may be, unless the operator has chosen it.
	maxUnaskedLoss = 5 * time.Second
)

// ErrNoRestorePoint matches the error of a forced promotion whose topics cannot go back to a restore point.
var ErrNoRestorePoint = errors.New("no usable restore point")

// ErrMustChoose matches the error of a forced promotion that would discard much. It needs ForceOptions.Exact or KeepAll.
var ErrMustChoose = errors.New("choose what to lose")

// ForceOptions configures a forced promotion.
type ForceOptions struct {
	// Topics names the topics to promote. If it is empty, the whole link is promoted, except for the kept copies of topics
	// that the source has deleted.
	Topics []string
	// KeepAll keeps all mirrored records, instead of going back to the link's restore point. It is implied if the source
	// is not Stele.
	KeepAll bool
	// Exact goes back to the restore point, however many records that discards.
	Exact bool
	// Timeout bounds the wait for this cluster's leaders and coordinators, from the last step that was completed. 0 means
	// DefaultPromoteTimeout.
	Timeout time.Duration
	// Progress, unless it is nil, is called with the numbers of partitions while they are truncated.
	Progress func(done, total int)
}

// ForcePlan is what a forced promotion does.
type ForcePlan struct {
	// PointTime is the time of the restore point in Unix ms, or 0 if all records are kept.
	PointTime int64 `json:"restorePointTimestamp,omitempty"`
	// Discarded has the mirrored records after the point. The brokers keep them for the grace period.
	Discarded []UnmirroredRange `json:"discarded"`
	// Kept names the topics that stay read-only, because the source has deleted them.
	Kept []string `json:"keptTopics,omitempty"`
}

// CommandForKept returns the command that makes the topics in Kept writable.
func (p ForcePlan) CommandForKept(link string) string {
	return fmt.Sprintf("stele mirror promote %s --force --topic %s", link, strings.Join(p.Kept, ","))
}

// ForcedPromotion is the result of ForcePromotion. Only Topics and PointTime also cover what an earlier call has done.
type ForcedPromotion struct {
	ForcePlan
	// Topics has the requested topics, sorted by name. Each has a Promotion, whose ends are -1 for the partitions whose
	// leaders have not reported them in time.
	Topics []extension.MirrorTopic `json:"topics"`
	// Unmirrored has the records that the source is known to have beyond the promoted ones. It may have more.
	Unmirrored []UnmirroredRange `json:"unmirrored"`
	// Gaps has the offsets that the partitions skip, because the source may have used them (P20). A leader may skip more.
	Gaps []UnmirroredRange `json:"gaps,omitempty"`
	// StateAdvice is set if applications must discard their local state.
	StateAdvice string `json:"stateAdvice,omitempty"`
	// OtherGroups has the groups that are not where the source had them.
	OtherGroups []extension.MirrorProblem `json:"groupsNotAsAtSource,omitempty"`
	// If all records were kept, MayRepeat names the groups that have records left to read, of which they may have processed
	// some at the source. Lowered has the offsets that were beyond the mirrored records. GroupsError says why these two may
	// be incomplete.
	MayRepeat   []string                  `json:"groupsThatMayRepeat,omitempty"`
	Lowered     []extension.LoweredOffset `json:"loweredOffsets"`
	GroupsError string                    `json:"groupsError,omitempty"`
}

// forcing is one call of ForcePromotion or PlanForcedPromotion.
type forcing struct {
	client   *kgo.Client
	link     string
	options  ForceOptions
	deadline time.Time

	// mirrors and remaining are from the latest call of describe.
	mirrors   Mirrors
	remaining []MirroredTopic
	// hasBegun is set once a topic may have left the state in which it was before any promotion.
	hasBegun bool
	// sourceEnds has the source's end offsets as the leaders knew them, and commits the offsets before the promotion.
	sourceEnds map[kafka.TopicPartition]int64
	commits    []groups.GroupLag
	// gapEnds has the highest offset that the source may have used, by the estimates of the leaders.
	gapEnds map[kafka.TopicPartition]int64
	result  ForcedPromotion
}

func newForcing(ctx context.Context, client *kgo.Client, link string, options ForceOptions) (*forcing, error) {
	f := &forcing{client: client, link: link, options: options, sourceEnds: map[kafka.TopicPartition]int64{}}
	f.gapEnds = map[kafka.TopicPartition]int64{}
	f.result = ForcedPromotion{
		ForcePlan: ForcePlan{Discarded: []UnmirroredRange{}}, Topics: []extension.MirrorTopic{},
		Unmirrored: []UnmirroredRange{}, Lowered: []extension.LoweredOffset{},
	}
	f.extendDeadline()
	if err := f.describe(ctx); err != nil {
		return f, err
	}
	topics, err := f.requested(f.mirrors)
	if len(topics) == 0 && len(f.result.Kept) > 0 {
		// A faulty tool may have deleted them, and then the copies are just what the operator wants to promote.
		return f, fmt.Errorf("the source has deleted all topics of the link, and their copies are promoted only by name; "+
			"run `%s`, and then repeat this command to promote the link itself", f.result.CommandForKept(link))
	}
	return f, err
}

// PlanForcedPromotion returns what ForcePromotion would do now, or its ErrNoRestorePoint or ErrMustChoose. It changes nothing.
func PlanForcedPromotion(ctx context.Context, client *kgo.Client, link string, options ForceOptions) (ForcePlan, error) {
	f, err := newForcing(ctx, client, link, options)
	if err != nil {
		return ForcePlan{}, err
	}
	err = f.retry(ctx, func(ctx context.Context) error {
		plan, err := f.plan(ctx)
		f.notePlan(plan)
		return err
	})
	return f.result.ForcePlan, f.advise(err)
}

// ForcePromotion makes mirrored topics writable without their source. From a Stele source, it first takes the topics and the
// groups back to the link's restore point (P17), or changes nothing and returns ErrNoRestorePoint or ErrMustChoose. After any other error,
// the topics may be in the state promoting, and another call continues.
func ForcePromotion(ctx context.Context, client *kgo.Client, link string, options ForceOptions) (ForcedPromotion, error) {
	f, err := newForcing(ctx, client, link, options)
	if err != nil {
		return f.result, fmt.Errorf("nothing was promoted: %w", err)
	}
	// The link can create another topic until it is promoted itself.
	for isFirst := true; isFirst || len(f.remaining) > 0; isFirst = false {
		if err := f.retry(ctx, f.promoteRemaining); err != nil {
			return f.result, f.advise(err)
		}
	}
	promoted := time.Now()
	if err := f.describeResult(ctx); err != nil {
		return f.result, err
	}
	f.extendDeadline()
	if err := f.retry(ctx, func(ctx context.Context) error { return f.checkAllBrokersKnow(ctx, promoted) }); err != nil {
		return f.result, fmt.Errorf("the topics are promoted, but do not start the applications yet: %w; then repeat "+
			"this command", err)
	}
	return f.result, nil
}

// checkAllBrokersKnow returns an error if a running broker has not heard of the promotion. A broker that is cut off from
// the controller still acts as a leader or a coordinator. An application that starts there would read the discarded
// records, or start at an offset from after the restore point.
func (f *forcing) checkAllBrokersKnow(ctx context.Context, promoted time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	d, err := admin.Connect(ctx, f.client, admin.QueryTimeout/5)
	if err != nil {
		return fmt.Errorf("%w; make sure that the brokers respond", err)
	}
	defer d.Close()
	age := time.Since(promoted)
	if cutOff := withMetadataOlderThan(age, d.Probe(ctx)); len(cutOff) > 0 {
		return fmt.Errorf("without contact with the controller, %s may still serve discarded records; restore that "+
			"contact, or stop %[1]s", admin.NameBrokers(cutOff))
	}
	return nil
}

func withMetadataOlderThan(age time.Duration, probes []admin.Probe) (ids []int32) {
	for _, p := range probes {
		if p.Status != nil && p.Status.MetadataLagMs > age.Milliseconds() {
			ids = append(ids, p.Broker.Broker)
		}
	}
	return ids
}

func (f *forcing) extendDeadline() {
	f.deadline = time.Now().Add(cmp.Or(f.options.Timeout, DefaultPromoteTimeout))
}

// retry repeats a step until it succeeds, cannot succeed, or the time has run out. A standby may be electing leaders.
func (f *forcing) retry(ctx context.Context, step func(context.Context) error) (err error) {
	for waited := range admin.Attempts(ctx, time.Until(f.deadline)) {
		err = step(ctx)
		isDenied := errors.Is(err, kerr.ClusterAuthorizationFailed)
		lacksPoint := (errors.Is(err, ErrNoRestorePoint) || errors.Is(err, ErrMustChoose)) && waited >= planPatience
		if err == nil || isDenied || lacksPoint {
			break
		}
	}
	return err
}

// advise adds to an error what has changed, and what the operator can do.
func (f *forcing) advise(err error) error {
	if err == nil {
		return nil
	}
	state := "nothing was promoted"
	if f.hasBegun {
		state = "the promotion is unfinished"
	}
	switch {
	case errors.Is(err, ErrNoRestorePoint) || errors.Is(err, ErrMustChoose) || errors.Is(err, kerr.ClusterAuthorizationFailed):
		return fmt.Errorf("%s: %w", state, err)
	case f.options.KeepAll:
		return fmt.Errorf("%s: %w; repeat the command", state, err)
	}
	return fmt.Errorf("%s: %w; see `stele doctor`, and repeat the command once that is resolved. As a last resort, add "+
		"--keep-all, %s", state, err, keepAllRisk)
}

const keepAllRisk = "after which applications may repeat input and find parts of transactions"

func (f *forcing) requested(mirrors Mirrors) ([]MirroredTopic, error) {
	return mirrors.selectTopics(f.link, f.options.Topics, func(t MirroredTopic) bool { return !f.leavesReadOnly(t) })
}

// leavesReadOnly reports whether a topic is a kept copy that the promotion of a whole link leaves out. Promoting the copy
// would bring back a topic that was probably deleted on purpose.
func (f *forcing) leavesReadOnly(t MirroredTopic) bool {
	return len(f.options.Topics) == 0 && t.State == extension.MirrorFailed && t.Kept()
}

func (f *forcing) describe(ctx context.Context) error {
	mirrors, err := Describe(ctx, f.client, extension.MirrorQuery{Link: f.link})
	if err != nil {
		return err
	}
	topics, err := f.requested(mirrors)
	if err != nil {
		return err
	}
	f.mirrors, f.result.Kept = mirrors, nil
	for _, t := range mirrors.Topics {
		if f.leavesReadOnly(t) {
			f.result.Kept = append(f.result.Kept, t.Topic)
		}
	}
	f.remaining = slices.DeleteFunc(topics, func(t MirroredTopic) bool { return t.Promotion != nil })
	for _, t := range f.remaining {
		f.hasBegun = f.hasBegun || t.State == extension.MirrorPromoting
		for _, leader := range t.Leaders {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: leader.Partition}
			f.sourceEnds[partition] = max(f.sourceEnds[partition], leader.SourceEnd)
			used := max(leader.SourceEnd, leader.HighWatermark, 0)
			f.gapEnds[partition] = max(f.gapEnds[partition], used+max(leader.Gap, extension.MinGap))
		}
	}
	return nil
}

// pointPlan has the topics that go back to the restore point. It is empty if all records are kept.
type pointPlan map[kafka.UUID]extension.PlannedTopic

// plan asks how the remaining topics go back to the link's restore point.
func (f *forcing) plan(ctx context.Context) (pointPlan, error) {
	link, _ := f.mirrors.Link(f.link) // a mirror that was undeleted can be without a link, and so without a point
	query := extension.ForcedPromotionQuery{Link: f.link}
	for _, t := range f.remaining {
		// A topic that was deleted at the source is in no later point.
		if t.SourceClusterID == link.SourceClusterID && !t.Kept() {
			query.Topics = append(query.Topics, t.ID)
		}
	}
	if f.options.KeepAll || len(query.Topics) == 0 {
		return nil, nil
	}
	planned, err := call.PlanForcedPromotion.Send(ctx, admin.Reconnecting(f.client.Broker(int(link.Broker))), query)
	switch {
	case err != nil:
		return nil, admin.WrapError("find the restore point", err)
	case planned.NotOffered:
		return nil, nil
	case planned.Time < 0:
		if link.Point != nil {
			planned.Obstacle = cmp.Or(link.Point.Obstacle, planned.Obstacle)
		}
		return nil, fmt.Errorf("the link %s has %w (%s); add --keep-all, %s", f.link, ErrNoRestorePoint, planned.Obstacle,
			keepAllRisk)
	case len(planned.Lacks) > 0:
		return nil, f.lackingError(planned)
	}
	plan := pointPlan{}
	for _, t := range planned.Topics {
		plan[t.ID] = t
	}
	if err := f.checkLoss(plan); err != nil {
		return nil, err
	}
	return plan, nil
}

// checkLoss returns ErrMustChoose if a plan discards more than the last few seconds, and the operator has not asked for that.
func (f *forcing) checkLoss(plan pointPlan) error {
	if f.options.Exact {
		return nil
	}
	var total, oldestPoint int64
	var counts []string
	for _, t := range f.remaining {
		// Such a topic has passed this check, and its leaders no longer see the source.
		if t.State == extension.MirrorPromoting {
			continue
		}
		planned, discarded := plan[t.ID], int64(0)
		for partition, end := range planned.Target.Ends {
			later := planned.LogEnds[partition] - end
			discarded += later
			// After a restart, a leader does not know for how long it has copied beyond the point.
			seen := t.Leaders[partition].SourceSeen
			if isOld := seen < 0 || seen-planned.Target.Time > maxUnaskedLoss.Milliseconds(); later > 0 && isOld {
				oldestPoint = min(cmp.Or(oldestPoint, planned.Target.Time), planned.Target.Time)
			}
		}
		if discarded > 0 {
			total += discarded
			counts = append(counts, fmt.Sprintf("%d of %s", discarded, t.Topic))
		}
	}
	if oldestPoint == 0 {
		return nil
	}
	records := humanize.Plural(int(total), "record")
	return fmt.Errorf("the restore point of %s may be much older than the mirrored records, so %w. Add --exact to go back to that "+
		"point and discard up to %s (%s), which `stele redrive TOPIC --discarded` can send again. Or add --keep-all to keep those %[3]s, %[5]s",
		humanize.Timestamp(oldestPoint), ErrMustChoose, records, humanize.FirstNames(counts, ", ", 10), keepAllRisk)
}

func (f *forcing) lackingError(planned extension.ForcedPromotionPlan) error {
	first := planned.Lacks[0]
	for _, t := range f.remaining {
		if t.Topic == first.Name && t.Failure.SourceIsGone() {
			// The broker sees only that the point has another history than the mirror.
			first.Detail = "the source no longer has the topic that was mirrored"
		}
	}
	err := fmt.Errorf("there is %w for %s (%s: %s)", ErrNoRestorePoint, humanize.Plural(len(planned.Lacks), "topic"),
		first.Name, first.Detail)
	if len(planned.Topics) == 0 {
		return fmt.Errorf("%w; add --keep-all, %s", err, keepAllRisk)
	}
	names := first.Name
	for _, lack := range planned.Lacks[1:] {
		names += "," + lack.Name
	}
	return fmt.Errorf("%w; first run `stele mirror promote %s --force --keep-all --topic %s`, %s there, and then repeat "+
		"this command for the other topics", err, f.link, names, keepAllRisk)
}

// notePlan adds the records that a plan discards to the result. An earlier attempt may have added and discarded some.
func (f *forcing) notePlan(plan pointPlan) {
	isNoted := map[string]bool{}
	for _, r := range f.result.Discarded {
		isNoted[r.Topic] = true
	}
	for _, t := range f.remaining {
		planned := plan[t.ID]
		f.result.PointTime = max(f.result.PointTime, planned.Target.Time)
		for partition, end := range planned.Target.Ends {
			if logEnd := planned.LogEnds[partition]; logEnd > end && !isNoted[t.Topic] {
				f.result.Discarded = append(f.result.Discarded, UnmirroredRange{t.Topic, int32(partition), end, logEnd})
			}
		}
	}
}

// promoteRemaining takes all steps that are left for the topics that the link has now.
func (f *forcing) promoteRemaining(ctx context.Context) error {
	plan, err := f.stopCopying(ctx)
	if err != nil {
		return err
	}
	if len(plan) == 0 {
		f.noteGroups(ctx)
		f.giveUpPoint(ctx)
	} else if err := f.goBack(ctx, plan); err != nil {
		return err
	}
	change := extension.MirrorChange{Link: f.link, Action: extension.MirrorForce, WholeLink: len(f.options.Topics) == 0}
	if len(f.remaining) == 0 && !change.WholeLink {
		return nil
	}
	if err := f.change(ctx, change, f.withGaps(f.targets(plan))); err != nil {
		return err
	}
	return f.describe(ctx)
}

func (f *forcing) change(ctx context.Context, change extension.MirrorChange, targets []mirrorTarget) error {
	err := changeMirroredTopics(ctx, f.client, change, targets)
	// After any other error, only the response may have been lost.
	f.hasBegun = f.hasBegun || !errors.Is(err, kerr.ClusterAuthorizationFailed)
	return err
}

// targets returns the remaining topics, with the points of those in a plan.
func (f *forcing) targets(plan pointPlan) []mirrorTarget {
	targets := targetsOf(f.remaining)
	for i := range targets {
		if planned, goesBack := plan[targets[i].ID]; goesBack {
			targets[i].Point = &planned.Target
		}
	}
	return targets
}

// withGaps adds the ends of the gaps to a result of targets.
func (f *forcing) withGaps(targets []mirrorTarget) []mirrorTarget {
	for i, t := range f.remaining {
		for id := range t.Partitions {
			targets[i].GapEnds = append(targets[i].GapEnds, f.gapEnds[kafka.TopicPartition{Topic: t.Topic, Partition: id}])
		}
	}
	return targets
}

// stopCopying returns a plan that was made when all its topics were in the state promoting, and which is therefore final.
// It stops no topic unless an earlier plan was usable.
func (f *forcing) stopCopying(ctx context.Context) (pointPlan, error) {
	for {
		if err := f.describe(ctx); err != nil {
			return nil, err
		}
		plan, err := f.plan(ctx)
		toStop := slices.DeleteFunc(slices.Clone(f.remaining), func(t MirroredTopic) bool {
			_, goesBack := plan[t.ID]
			return !goesBack || t.State == extension.MirrorPromoting
		})
		if len(toStop) == 0 {
			return plan, err
		}
		stop := extension.MirrorChange{Link: f.link, Action: extension.MirrorGoBack}
		if err := f.change(ctx, stop, targetsOf(toStop)); err != nil {
			return nil, err
		}
		f.extendDeadline()
	}
}

// goBack truncates the topics of a plan, and sets the groups.
func (f *forcing) goBack(ctx context.Context, plan pointPlan) error {
	f.notePlan(plan)
	targets := slices.DeleteFunc(f.targets(plan), func(t mirrorTarget) bool { return t.Point == nil })
	if err := f.change(ctx, extension.MirrorChange{Link: f.link, Action: extension.MirrorGoBack}, targets); err != nil {
		return err
	}
	if err := f.setGroups(ctx); err != nil {
		return err
	}
	return f.awaitTruncation(ctx, plan)
}

// giveUpPoint precedes a promotion that keeps all records. An earlier command may have truncated some topics without setting
// the groups, whose results would then be gone. The operator has accepted a risk, so a failure is only reported.
func (f *forcing) giveUpPoint(ctx context.Context) {
	if err := f.setGroups(ctx); err != nil {
		f.result.OtherGroups = append(f.result.OtherGroups, extension.MirrorProblem{
			Kind: "group", Detail: fmt.Sprintf("groups may skip input, because topics may be truncated already: %v", err),
		})
	}
}

// setGroups gives the groups their offsets of the restore point, in the remaining topics that are going back to it.
func (f *forcing) setGroups(ctx context.Context) error {
	query := extension.ForcedPromotionQuery{Link: f.link}
	for _, t := range f.remaining {
		if t.State == extension.MirrorPromoting {
			query.Topics = append(query.Topics, t.ID)
		}
	}
	if len(query.Topics) == 0 {
		return nil
	}
	link, err := f.mirrors.Link(f.link)
	if err != nil {
		return err
	}
	others, err := call.SetGroupsToPoint.Send(ctx, admin.Reconnecting(f.client.Broker(int(link.Broker))), query)
	if err != nil {
		return admin.WrapError("set the groups to the restore point", err)
	}
	for _, group := range others {
		if !slices.Contains(f.result.OtherGroups, group) {
			f.result.OtherGroups = append(f.result.OtherGroups, group)
		}
	}
	return nil
}

// awaitTruncation waits until the controller knows that all partitions of a plan end at the restore point.
func (f *forcing) awaitTruncation(ctx context.Context, plan pointPlan) error {
	mostDone := 0
	return f.retry(ctx, func(ctx context.Context) error {
		mirrors, err := Describe(ctx, f.client, extension.MirrorQuery{Link: f.link})
		if err != nil {
			return err
		}
		done, total, obstacle := countTruncated(mirrors, plan)
		if done > mostDone {
			mostDone = done
			f.extendDeadline()
		}
		if f.options.Progress != nil {
			f.options.Progress(done, total)
		}
		return obstacle
	})
}

// countTruncated counts the partitions of a plan. obstacle is nil if all its topics are at the restore point.
func countTruncated(mirrors Mirrors, plan pointPlan) (done, total int, obstacle error) {
	for _, t := range mirrors.Topics {
		if _, goesBack := plan[t.ID]; !goesBack {
			continue
		}
		total += len(t.Leaders)
		if t.AtPoint || t.Promotion != nil {
			done += len(t.Leaders)
			continue
		}
		obstacle = cmp.Or(obstacle, fmt.Errorf("topic %s is not at the restore point yet", t.Topic))
		for _, leader := range t.Leaders {
			if leader.Rewound {
				done++
				continue
			}
			cause := cmp.Or(leader.Error, "it waits for its in-sync replicas or for the remote store")
			obstacle = fmt.Errorf("%s-%d is not at the restore point yet: %s", t.Topic, leader.Partition, cause)
		}
	}
	return done, total, obstacle
}

// noteGroups precedes a promotion that keeps all records, because the coordinators lower the offsets right after it.
func (f *forcing) noteGroups(ctx context.Context) {
	if len(f.remaining) == 0 || f.commits != nil {
		return
	}
	if link, err := f.mirrors.Link(f.link); err == nil && link.Sync != nil {
		isOther := func(p extension.MirrorProblem) bool { return p.Kind != "group" }
		f.result.OtherGroups = slices.DeleteFunc(link.Sync.Problems, isOther)
	}
	ctx, cancel := context.WithTimeout(ctx, forceReportTimeout)
	defer cancel()
	commits, missing, err := groups.Lags(ctx, f.client, admin.QueryTimeout)
	f.commits, f.result.GroupsError = commits, ""
	if err = cmp.Or(err, missing); err != nil {
		f.result.GroupsError = err.Error()
	}
}

// describeResult waits for the ends of the mirrored records, and compares them with the source's and with the commits.
func (f *forcing) describeResult(ctx context.Context) error {
	mirrors, err := awaitMirrors(ctx, f.client, f.link, 2*forceReportTimeout, func(m Mirrors) bool {
		topics, _ := f.requested(m)
		return !slices.ContainsFunc(topics, func(t MirroredTopic) bool { return !t.Promotion.Complete() })
	})
	if err != nil {
		return fmt.Errorf("the topics are promoted, but their state is unknown; see `stele mirror status`: %w", err)
	}
	topics, err := f.requested(mirrors)
	ends := map[kafka.TopicPartition]int64{} // Of the partitions that this call has promoted
	var names []string
	for _, t := range topics {
		if t.Promotion == nil {
			continue // it was reversed meanwhile
		}
		names = append(names, t.Topic)
		f.result.Topics = append(f.result.Topics, t.MirrorTopic)
		f.result.PointTime = max(f.result.PointTime, t.Promotion.PointTime)
		for _, p := range t.Promotion.Partitions {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}
			if seen, justPromoted := f.sourceEnds[partition]; justPromoted && p.End >= 0 {
				p.SourceEnd = max(p.SourceEnd, seen)
				ends[partition] = p.End
				f.result.Gaps = append(f.result.Gaps, UnmirroredRange{t.Topic, p.Partition, p.End, f.gapEnds[partition]})
			}
			if p.Unmirrored() > 0 {
				f.result.Unmirrored = append(f.result.Unmirrored, UnmirroredRange{t.Topic, p.Partition, p.End, p.SourceEnd})
			}
		}
	}
	for _, group := range f.commits {
		f.compareCommits(group, ends)
	}
	f.result.StateAdvice = applications.StateAdvice(ctx, f.client, names)
	return err
}

func (f *forcing) compareCommits(group groups.GroupLag, ends map[kafka.TopicPartition]int64) {
	mayRepeat, skipped := false, ""
	for _, commit := range group.Partitions {
		switch end, isPromoted := ends[commit.TopicPartition()]; {
		case isPromoted && commit.CommittedOffset < end:
			mayRepeat = true
			if commit.CommittedOffset >= 0 && commit.CommittedOffset < commit.LogStart {
				skipped = fmt.Sprintf("group %s skips input, because it is at offset %d of %s, which starts at %d",
					group.Group, commit.CommittedOffset, commit.TopicPartition(), commit.LogStart)
			}
		case isPromoted && commit.CommittedOffset > end:
			f.result.Lowered = append(f.result.Lowered, extension.LoweredOffset{
				Group: group.Group, Topic: commit.Topic, Partition: commit.Partition, From: commit.CommittedOffset, To: end,
			})
		}
	}
	if skipped != "" {
		problem := extension.MirrorProblem{Kind: "group", Name: group.Group, Detail: skipped}
		f.result.OtherGroups = append(f.result.OtherGroups, problem)
	}
	if mayRepeat {
		f.result.MayRepeat = append(f.result.MayRepeat, group.Group)
	}
}

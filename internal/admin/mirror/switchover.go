package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A switchover is a planned promotion of a whole link, the move of the transactional IDs, and a reversal. Each step follows
// from the states of the two clusters. See docs/design/switchover.md.

// SwitchoverOptions configures a switchover.
type SwitchoverOptions struct {
	// Source, Timeout and Progress are as in PromoteOptions. Source is required.
	Source   SourceConnector
	Timeout  time.Duration
	Progress func(waitsFor string)
	// Reverse has the Name, Bootstrap and Properties of the link with which the source is to follow this cluster. What is
	// empty is taken from the source's existing link to this cluster. Without such a link, the name is that of this
	// cluster's link with "-reverse", and the addresses are those that this cluster advertises to the client.
	Reverse MirrorSpec
	// NewLogin returns the Properties of a new reverse link that has none, if this cluster's link is a standby's. It may be nil.
	NewLogin func() (map[string]string, error)
}

// SwitchedOver is the result of a switchover.
type SwitchedOver struct {
	MirrorPromoted
	// ReverseLink is the name of the old source's link.
	ReverseLink string `json:"reverseLink"`
	// Transactions counts the transactional IDs that this call has moved.
	Transactions int `json:"transactionalIds"`
}

// switchover is one call of SwitchOver or PreviewSwitchover.
type switchover struct {
	*promotion
	reverse  MirrorSpec
	newLogin func() (map[string]string, error)
	// reverseFailure says why the existing reverse link did not work with its old login, or is nil.
	reverseFailure error
}

func newSwitchover(client *kgo.Client, link string, options SwitchoverOptions) *switchover {
	p := newPromotion(client, link, PromoteOptions{Source: options.Source, Timeout: options.Timeout, Progress: options.Progress})
	p.isSwitchover = true
	return &switchover{promotion: p, reverse: options.Reverse, newLogin: options.NewLogin}
}

// SwitchOver makes this cluster the primary and the link's source, which must be Stele, its standby. The source turns
// applications away from then on. It returns once the source follows this cluster.
//
// Up to the promotion it fails like Promote. After a later error, repeating it finishes the switchover.
func SwitchOver(ctx context.Context, client *kgo.Client, link string, options SwitchoverOptions) (SwitchedOver, error) {
	s := newSwitchover(client, link, options)
	defer s.close()
	if err := s.prepare(ctx); err != nil {
		return SwitchedOver{}, fmt.Errorf("nothing was changed: %w", err)
	}
	result := SwitchedOver{ReverseLink: s.reverse.Name}
	comparison := MirrorComparison{Topics: []string{}, Differences: []extension.MirrorDifference{}, Kept: s.kept}
	var err error
	if !s.isPromoted() {
		if comparison, err = s.run(ctx); err != nil {
			return result, err
		}
	}
	result.MirrorPromoted, err = s.verify(ctx, comparison)
	if err != nil {
		return result, err
	}
	s.deadline = time.Now().Add(s.options.Timeout)
	result.Transactions, err = s.finish(ctx)
	if err != nil {
		return result, fmt.Errorf("the topics are promoted, but the switchover is unfinished; repeat the command: %w", err)
	}
	if err := awaitSuccess(ctx, s.deadline, func() error { return s.checkSourceFollows(ctx) }); err != nil {
		return result, fmt.Errorf("the applications must use this cluster now, but the old source does not follow it yet; "+
			"see `stele mirror status %s` there: %w", s.reverse.Name, err)
	}
	return result, nil
}

// errNeedsLogin ends the checks of a preview at the point where they would set a password.
var errNeedsLogin = errors.New("the reverse link needs a new login")

// PreviewSwitchover runs the checks and the comparison of SwitchOver once, and changes nothing. So it cannot check a reverse link that
// has no login yet. The comparison has no topics if they are promoted already.
func PreviewSwitchover(
	ctx context.Context, client *kgo.Client, link string, options SwitchoverOptions,
) (MirrorComparison, error) {
	s := newSwitchover(client, link, options)
	defer s.close()
	if s.newLogin != nil {
		s.newLogin = func() (map[string]string, error) { return nil, errNeedsLogin }
	}
	err := s.prepare(ctx)
	if errors.Is(err, errNeedsLogin) {
		err = nil // only the check of the reverse link is left, which SwitchOver makes before any application has to wait
	}
	if err != nil || s.isPromoted() {
		return MirrorComparison{}, err
	}
	comparison, err := s.compare(ctx, everything)
	if s.reverseFailure != nil {
		comparison.Differences = append(comparison.Differences, extension.MirrorDifference{
			Kind: "access", Detail: fmt.Sprintf("%v; the switchover fails unless a new password cures that", s.reverseFailure),
		})
	}
	return comparison, err
}

func (s *switchover) isPromoted() bool {
	return s.link.State == extension.MirrorPromoted && len(s.pending) == 0
}

// prepare checks whatever could keep a switchover from finishing, before any application has to wait.
func (s *switchover) prepare(ctx context.Context) error {
	if err := s.refresh(ctx); err != nil {
		return err
	}
	err := s.connectSource(ctx)
	if errors.Is(err, admin.ErrNotSupported) {
		return errors.New("a switchover needs Stele on all brokers of the source; use `stele mirror promote`")
	}
	if err != nil {
		return err
	}
	for _, own := range s.mirrors.Handovers {
		if own.To == s.link.SourceClusterID && len(own.Topics) > 0 {
			return errors.New("this cluster is handing its topics over to the source; `stele mirror status` says how to " +
				"finish that")
		}
	}
	isResumed := s.source.earlier().Closed
	followers := s.followersIn(s.source.before)
	for _, t := range s.promoted {
		if _, isReversed := followers[t.ID]; !isReversed && !isResumed {
			return fmt.Errorf("topic %s is promoted already; first run `stele mirror follow` at the source", t.Topic)
		}
	}
	if s.isPromoted() && !isResumed {
		return errors.New("this cluster is the primary already; to switch back, run the command at the other cluster")
	}
	if len(s.pending) == 0 && !isResumed {
		return errors.New("the link has no topic to promote; see `stele mirror status`")
	}
	if err := s.defineReverseLink(ctx); err != nil {
		return err
	}
	err = s.checkReverseLink(ctx)
	// This cluster lacks the user of an existing reverse link if it was rebuilt with empty disks.
	if mayLackLogin := s.link.Standby && s.reverse.Properties == nil && len(s.pending) > 0; err == nil || !mayLackLogin || s.newLogin == nil {
		return err
	}
	s.reverseFailure = err
	if err := s.renewReverseLogin(ctx); err != nil {
		return err
	}
	return s.checkReverseLink(ctx)
}

// renewReverseLogin gives the reverse link a new password in this cluster.
func (s *switchover) renewReverseLogin(ctx context.Context) (err error) {
	if err := CheckNoOtherClusterLogsIn(ctx, s.client, s.link.SourceClusterID); err != nil {
		return err
	}
	s.reverse.Properties, err = s.newLogin()
	return err
}

// followersIn returns the topics that the source mirrors from this cluster, given the source's state.
func (p *promotion) followersIn(source Mirrors) map[kafka.UUID]MirroredTopic {
	followers := map[kafka.UUID]MirroredTopic{}
	for _, t := range source.Topics {
		if t.Promotion == nil && t.SourceClusterID == p.mirrors.clusterID {
			followers[t.ID] = t
		}
	}
	return followers
}

// defineReverseLink completes s.reverse.
func (s *switchover) defineReverseLink(ctx context.Context) error {
	// A cluster has only one standby link, and the login of a second would lock the first out.
	_, isUnknown := s.source.before.Link(s.reverse.Name)
	takesExisting := s.reverse.Name == "" || (s.link.Standby && isUnknown != nil)
	for _, link := range s.source.before.Links {
		if takesExisting && link.SourceClusterID == s.mirrors.clusterID {
			s.reverse.Name = link.Name
			break
		}
	}
	s.reverse.Name = cmp.Or(s.reverse.Name, s.name+"-reverse")
	if reason := kafka.ValidTopicName(s.reverse.Name); reason != "" {
		return fmt.Errorf("%q cannot be the name of a link; give another with --reverse-name", s.reverse.Name)
	}
	// Without the link's retention, which would delete records that the source has kept so far.
	settings := extension.MirrorSettings{
		Topics: s.link.Topics, Groups: s.link.Groups, ACLs: s.link.ACLs, BytesPerSecond: s.link.BytesPerSecond,
		Standby: s.link.Standby,
	}
	if existing, err := s.source.before.Link(s.reverse.Name); err == nil {
		if existing.SourceClusterID != s.mirrors.clusterID {
			return fmt.Errorf("the source's link %s mirrors another cluster; give a new name with --reverse-name", existing.Name)
		}
		settings = existing.MirrorSettings
		if s.link.Standby {
			// The existing link may be from before the pair kept its users equal.
			settings.Standby, settings.ACLs = true, false
		}
	} else if needsLogin := s.link.Standby && s.reverse.Properties == nil; needsLogin && s.newLogin != nil {
		if err := s.renewReverseLogin(ctx); err != nil {
			return err
		}
	}
	if len(s.reverse.Bootstrap) > 0 {
		settings.Bootstrap = s.reverse.Bootstrap
	}
	if len(settings.Bootstrap) == 0 {
		// Not the client's bootstrap servers, which may be the address that moves with the applications.
		cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(s.client))
		if err != nil {
			return admin.WrapError("describe the cluster", err)
		}
		const enough = 10
		for _, b := range cluster.Brokers[:min(len(cluster.Brokers), enough)] {
			settings.Bootstrap = append(settings.Bootstrap, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
		}
	}
	s.reverse.MirrorSettings = settings
	return nil
}

func (s *switchover) checkReverseLink(ctx context.Context) error {
	probe := extension.MirrorProbe{Link: s.reverse.Name, Definition: s.reverse.definition(s.mirrors.clusterID)}
	seen, err := probeSource(ctx, admin.ViaBootstrap(s.source.client), probe)
	if err != nil {
		return fmt.Errorf("the source could not follow this cluster, for which --reverse-source and --reverse-source-config "+
			"give the address and the credentials: %w", err)
	}
	isSeen := map[kafka.UUID]bool{}
	for _, t := range seen.Topics {
		isSeen[t.ID] = true
	}
	for _, t := range s.pending {
		// A broker may not know yet of a topic that is so new that its lag is unknown.
		if !isSeen[t.ID] && t.LagRecords >= 0 {
			return fmt.Errorf("the source's link %s would not find topic %s here; check its ACLs in this cluster, and its "+
				"--topics", s.reverse.Name, t.Topic)
		}
	}
	return nil
}

// awaitTransactionTopic makes this cluster create __transaction_state, whose leader epochs the promotion must raise.
func (p *promotion) awaitTransactionTopic(ctx context.Context) error {
	return awaitSuccess(ctx, p.deadline, func() error {
		_, err := call.MoveTransactions.Send(ctx, admin.ViaBootstrap(p.client), extension.TransactionMove{})
		return admin.WrapError("start the transaction coordinators of this cluster", err)
	})
}

// finish moves the transactional IDs, admits applications here, and reverses the link. It returns the number of those IDs.
func (s *switchover) finish(ctx context.Context) (transactions int, err error) {
	if isResumed := s.source.stopped == nil; isResumed {
		if err := s.source.awaitStandstill(ctx, s.deadline); err != nil {
			return 0, fmt.Errorf("at the source: %w", err)
		}
	}
	targets, err := s.reversalTargets()
	if err != nil || len(targets) == 0 {
		return 0, err
	}
	if err := s.moveTransactions(ctx); err != nil {
		return 0, err
	}
	here := &handover{client: s.client, id: extension.HandoverID{To: s.link.SourceClusterID}}
	if err := here.send(ctx, extension.HandoverReturn, nil, true); err != nil {
		return 0, err
	}
	change := extension.MirrorChange{
		Link: s.reverse.Name, Action: extension.MirrorReverse, WholeLink: true,
		Definition: s.reverse.definition(s.mirrors.clusterID),
	}
	return len(s.source.transactions), changeMirroredTopics(ctx, s.source.client, change, targets)
}

// reversalTargets returns the promoted topics that the source has yet to reverse. It fails if that would discard records.
func (s *switchover) reversalTargets() (targets []mirrorTarget, err error) {
	stateEpochs := map[kafka.UUID]int32{}
	for _, t := range s.source.before.Topics {
		stateEpochs[t.ID] = t.StateEpoch
	}
	for _, t := range s.promoted {
		ends := s.source.endsOf(t)
		if ends == nil {
			continue // an earlier call has reversed it
		}
		if !t.Promotion.Complete() {
			return nil, fmt.Errorf("a partition of topic %s has no leader here", t.Topic)
		}
		isEqual := func(end int64, promoted extension.PromotedPartition) bool { return end == promoted.End }
		if !slices.EqualFunc(ends, t.Promotion.Partitions, isEqual) {
			// It was promoted by force, or an unclean election has lost records since the comparison.
			return nil, fmt.Errorf("topic %s lacks records of the source; first undo its promotion with `stele mirror "+
				"follow %s`, or give those records up with `stele mirror follow` at the source", t.Topic, s.name)
		}
		targets = append(targets, mirrorTarget{extension.MirrorTarget{
			ID: t.ID, StateEpoch: stateEpochs[t.ID], SourceEpoch: t.Promotion.LeaderEpoch, SharedEnds: ends,
		}, t.Partitions})
	}
	return targets, nil
}

// moveTransactions removes the transactional IDs from the source, and then adds them here.
//
// In the other order, an interruption could leave a stale copy at the source, which after a later forced promotion would let
// a producer commit half of a transaction. In this order, the producers at worst fail once and are restarted.
func (s *switchover) moveTransactions(ctx context.Context) error {
	// JSON can make an ID six times as long.
	const requestBytes, entryBytes = 128 << 10, 64
	for rest := s.source.transactions; len(rest) > 0 && ctx.Err() == nil; {
		count := 0
		for bytes := 0; count < len(rest) && bytes < requestBytes; count++ {
			bytes += entryBytes + len(rest[count].ID) + len(rest[count].Owner)
		}
		removalErr := sendTransactionMove(ctx, s.source.client, extension.TransactionMove{IDs: rest[:count], Remove: true})
		if removalErr != nil {
			return fmt.Errorf("transactional producers may need a restart; at the source: %w", removalErr)
		}
		if err := sendTransactionMove(ctx, s.client, extension.TransactionMove{IDs: rest[:count]}); err != nil {
			return fmt.Errorf("transactional producers may need a restart: %w", err)
		}
		rest = rest[count:]
	}
	return ctx.Err()
}

// sendTransactionMove repeats a move until the coordinators of all its IDs have applied it. It goes on if ctx has ended.
func sendTransactionMove(ctx context.Context, client *kgo.Client, move extension.TransactionMove) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*cleanupTimeout)
	defer cancel()
	return awaitSuccess(ctx, time.Now().Add(cleanupTimeout), func() error {
		responses, err := admin.AskBrokers(ctx, client, "move the transactional IDs of",
			func(ctx context.Context, b *kgo.Broker) ([]string, error) {
				return call.MoveTransactions.Send(ctx, admin.Reconnecting(b), move)
			})
		isDone := map[string]bool{}
		for _, id := range slices.Concat(responses.Values...) {
			isDone[id] = true
		}
		move.IDs = slices.DeleteFunc(slices.Clone(move.IDs), func(t extension.TransactionalID) bool { return isDone[t.ID] })
		if len(move.IDs) == 0 {
			return nil
		}
		return cmp.Or(err, cmp.Or(responses.Missing...), fmt.Errorf("the transactional ID %q has no coordinator", move.IDs[0].ID))
	})
}

// checkSourceFollows fails unless the source has compared all promoted topics with this cluster, and follows them.
func (s *switchover) checkSourceFollows(ctx context.Context) error {
	source, err := Describe(ctx, s.source.client, extension.MirrorQuery{})
	if err != nil {
		return err
	}
	followers := s.followersIn(source)
	for _, t := range s.promoted {
		if state := followers[t.ID].State; state != extension.MirrorFollowing {
			err := fmt.Errorf("topic %s is %s at the old source", t.Topic, cmp.Or(state, "no mirror"))
			s.options.Progress(err.Error())
			return err
		}
	}
	return nil
}

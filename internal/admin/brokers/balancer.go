package brokers

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Balancer is the status of the balancer. Its methods put it into the words that the commands and the console share.
type Balancer struct{ extension.BalancerStatus }

// DescribeBalancer returns the status of the balancer. The error wraps ErrNotSupported if the controller has none.
func DescribeBalancer(ctx context.Context, to kmsg.Requestor) (status Balancer, err error) {
	status.BalancerStatus, err = callController(ctx, to, "describe the balancer", call.BalancerStatus, call.None{})
	return status, err
}

// PlannedMoves counts the moves that have not started.
func (b Balancer) PlannedMoves() (count int) {
	for _, moves := range b.Planned {
		count += moves
	}
	return count
}

// BlockedPartitions counts the partitions that should move and cannot.
func (b Balancer) BlockedPartitions() (count int) {
	for _, blocked := range b.Blocked {
		count += blocked.Partitions
	}
	return count
}

// Idle reports whether the balancer has looked at the cluster, and nothing is moving or about to. Moves may be blocked.
func (b Balancer) Idle() bool {
	// A paused balancer waits for an operator, and not for the cluster.
	isWaiting := b.Waiting != "" && !b.Paused
	return b.Running == 0 && b.PlannedMoves() == 0 && !isWaiting
}

// Remaining says how much is left to copy, and how long that takes if it is known.
func (b Balancer) Remaining() string {
	text := humanize.Bytes(b.BytesLeft) + " to copy"
	if left := b.TimeLeft(); left != "" {
		text += ", about " + left
	}
	return text
}

// TimeLeft returns how long the moves will take, or "" if that is not known or there are none.
func (b Balancer) TimeLeft() string {
	if b.SecondsLeft <= 0 {
		return ""
	}
	return humanize.Duration(time.Duration(b.SecondsLeft) * time.Second)
}

// Shortfalls returns sentences about each broker that the balancer cannot fill.
func (b Balancer) Shortfalls() (sentences []string) {
	for _, broker := range b.Brokers {
		if broker.Shortfall != "" {
			sentences = append(sentences, fmt.Sprintf("Broker %d has fewer replicas than the others. %s", broker.ID,
				broker.Shortfall))
		}
	}
	return sentences
}

// Verdict sums up the status in one or a few sentences.
func (b Balancer) Verdict() string {
	var sentences []string
	switch planned := b.PlannedMoves(); {
	case b.Running > 0 && planned == 0:
		sentences = append(sentences, fmt.Sprintf("The cluster is moving %s: %s.", humanize.Plural(b.Running, "partition"),
			b.Remaining()))
	case b.Running > 0:
		sentences = append(sentences, fmt.Sprintf("The cluster is moving %s, and has %s planned: %s.",
			humanize.Plural(b.Running, "partition"), humanize.Plural(planned, "more move"), b.Remaining()))
	case planned > 0 && b.Waiting == "" && !b.Paused:
		// Small moves end between two steps, so none may be running just now.
		sentences = append(sentences, fmt.Sprintf("The balancer has %s to make: %s.", humanize.Plural(planned, "move"),
			b.Remaining()))
	case planned > 0:
		sentences = append(sentences, fmt.Sprintf("Nothing is moving, with %s planned: %s.",
			humanize.Plural(planned, "move"), b.Remaining()))
	case b.Paused, b.Mode == extension.BalancerOff, b.Waiting != "", len(b.Blocked) > 0, b.Pinned > 0,
		len(b.Shortfalls()) > 0:
		// The balancer has not looked at everything, or may not move it, so the cluster need not be balanced.
		sentences = append(sentences, "Nothing is moving.")
	default:
		sentences = append(sentences, "The cluster is balanced.")
	}
	if blocked := b.BlockedPartitions(); blocked > 0 {
		sentences = append(sentences, humanize.Plural(blocked, "partition")+" should move, but cannot.")
	}
	sentences = append(sentences, b.Shortfalls()...)
	switch {
	case b.Paused:
		sentences = append(sentences, "The balancer is paused; `stele balancer resume` continues it.")
	case b.Waiting != "":
		sentences = append(sentences, "The balancer is waiting: "+strings.TrimSuffix(b.Waiting, ".")+".")
	}
	if b.Mode == extension.BalancerOff {
		sentences = append(sentences, "The balancer is off, except for removals; `stele balancer enable` turns it on.")
	}
	return strings.Join(sentences, " ")
}

// DescribeBlocked says which partitions cannot move, and why.
func DescribeBlocked(blocked extension.BlockedMoves) string {
	from := ""
	if blocked.Broker >= 0 {
		from = fmt.Sprint(" off broker ", blocked.Broker)
	}
	of := ""
	if len(blocked.Topics) > 0 {
		of = " of " + strings.Join(blocked.Topics, ", ")
	}
	return fmt.Sprintf("%s%s cannot move%s (%s). %s", humanize.Plural(blocked.Partitions, "partition"), of, from,
		blocked.Reason, blocked.Obstacle)
}

// AwaitBalancer waits until the balancer is Idle, and returns its status then. It has no time limit if timeout is 0.
func AwaitBalancer(
	ctx context.Context, client *kgo.Client, timeout time.Duration, progress admin.Progress,
) (status Balancer, err error) {
	err = await(ctx, timeout, progress, func() (string, error) {
		status, err = DescribeBalancer(ctx, client)
		switch {
		case err != nil || status.Idle():
			return "", err
		case status.Paused && status.Running == 0:
			return "", admin.Permanent{Err: fmt.Errorf("the balancer is paused with %s planned; `stele balancer resume` continues it",
				humanize.Plural(status.PlannedMoves(), "move"))}
		}
		return status.Verdict(), nil
	})
	if err != nil {
		return status, fmt.Errorf("wait for the balancer: %w", err)
	}
	return status, nil
}

// AdoptPartitions lets the balancer move the partitions of the topics, or of all topics if there are none, although an
// operator or a tool has assigned them.
func AdoptPartitions(ctx context.Context, to kmsg.Requestor, topics []string) (adopted extension.Adopted, err error) {
	return callController(ctx, to, "hand partitions to the balancer", call.Adopt, extension.Adopt{Topics: topics})
}

// QueryBalancer returns the status of the balancer.
func QueryBalancer(ctx context.Context, d *admin.Direct) (Balancer, error) {
	return DescribeBalancer(ctx, d.Controller)
}

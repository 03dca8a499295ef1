// Package applications measures the declared applications of a cluster against their entries, and writes entries for the
// clients that have none. docs/design/applications.md describes the design.
//
// Start with [Query], and then read [Declared.Statuses]. Nothing here changes a cluster: package apply stores the entries.
package applications

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Declared is what the brokers know about the applications. The zero value has no applications.
type Declared struct {
	ClusterName  string
	Applications extension.Applications
	// LastWrites has, by application, the latest write that a running broker has seen since it started. It is nil if a
	// broker has not responded. The youngest broker has started at WatchedSince.
	LastWrites   map[string]time.Time
	WatchedSince time.Time
	// Unread has, for each application with a maxDelay, the topics of its list `reads` that none of its groups reads. The Group
	// of each entry is the name of the application.
	Unread []groups.GroupLag
	// LacksGroups is set if a coordinator has not listed all of its groups.
	LacksGroups bool
}

// IsUnsupported reports whether an error shows that a broker does not know applications. It runs Apache Kafka or release 0.1.0.
func IsUnsupported(err error) bool {
	return errors.Is(err, admin.ErrNotSupported) || errors.Is(err, kerr.UnsupportedVersion)
}

// Query asks the responsive brokers. It needs DESCRIBE on the cluster. missing names the brokers that failed.
func Query(ctx context.Context, d *admin.Direct) (declared Declared, missing error) {
	responses, missing := admin.FanOut(d, func(_ int32, conn *kgo.Broker) (*extension.DeclaredApplications, error) {
		response, err := call.Applications.Send(ctx, conn, call.None{})
		if IsUnsupported(err) {
			return nil, nil
		}
		return &response, err
	})
	now, isComplete := time.Now(), missing == nil
	declared.LastWrites = map[string]time.Time{}
	for _, id := range slices.Sorted(maps.Keys(responses)) {
		response := responses[id]
		if response == nil {
			isComplete = false
			continue
		}
		// The broker that has supplied the topics has current metadata, if any broker does.
		if declared.Applications == nil || id == d.Bootstrap.Node {
			declared.ClusterName, declared.Applications = response.ClusterName, response.Applications
		}
		declared.WatchedSince = latest(declared.WatchedSince, now.Add(-saturate.Millis(response.UptimeMs)))
		for name, silentMs := range response.SilentMs {
			declared.LastWrites[name] = latest(declared.LastWrites[name], now.Add(-saturate.Millis(silentMs)))
		}
	}
	if !isComplete {
		// An application may write only to the partitions of the broker that is missing.
		declared.LastWrites = nil
	}
	return declared, missing
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// List returns the applications that a bootstrap server knows. It needs DESCRIBE on the cluster.
func List(ctx context.Context, client *kgo.Client) (extension.Applications, error) {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	declared, err := call.Applications.Send(ctx, admin.ViaBootstrap(client), call.None{})
	return declared.Applications, err
}

// MeasureUnread sets Unread. lags has the groups of the cluster. missing is why some lags are unknown.
func (d *Declared) MeasureUnread(ctx context.Context, direct *admin.Direct, lags []groups.GroupLag) (missing error) {
	if d.LacksGroups {
		return nil // the topics of the missing groups would seem to have no reader
	}
	type ofApplication struct {
		name string
		at   kafka.TopicPartition
	}
	isRead := map[[2]string]bool{} // by application and topic
	readsAny := map[string]bool{}
	// A job may read one topic after another, and then has offsets in a topic that its group does not subscribe to now. The
	// temporary groups of an application whose instances have all stopped have such offsets too.
	leftAt := map[ofApplication]int64{}
	for i := range lags {
		application := d.Applications.OfGroup(lags[i].Group)
		if application == nil {
			continue
		}
		for _, p := range lags[i].All() {
			if key := (ofApplication{application.Name, p.TopicPartition()}); p.Ignored {
				leftAt[key] = max(leftAt[key], p.CommittedOffset)
			} else {
				isRead[[2]string{application.Name, p.Topic}], readsAny[application.Name] = true, true
			}
		}
	}
	partitions := map[string]int32{}
	for at := range direct.Leaders {
		partitions[at.Topic]++
	}
	for _, a := range d.Applications {
		if a.MaxDelayMs == 0 {
			continue
		}
		unread := groups.GroupLag{Group: a.Name}
		expectedMs := max(1, time.Since(time.UnixMilli(a.SinceMs)).Milliseconds())
		for _, topic := range slices.Sorted(maps.Keys(partitions)) {
			// A prefix does not promise that the application reads all of its topics, but it must read at least one.
			isPromised := slices.Contains(a.Reads, topic) ||
				(!readsAny[a.Name] && extension.Selects(a.Reads, topic) && !strings.HasPrefix(topic, "_"))
			if !isPromised || !a.CommitsIn(topic) || isRead[[2]string{a.Name, topic}] {
				continue
			}
			for partition := range partitions[topic] {
				at := kafka.TopicPartition{Topic: topic, Partition: partition}
				if offset, hasCommit := leftAt[ofApplication{a.Name, at}]; hasCommit {
					unread.Partitions = append(unread.Partitions, groups.PartitionLag{Topic: topic, Partition: partition, CommittedOffset: offset})
					continue
				}
				unread.Uncommitted = append(unread.Uncommitted, groups.Unread(extension.UncommittedPartition{TopicPartition: at, ExpectedMs: expectedMs}))
			}
		}
		if len(unread.Partitions)+len(unread.Uncommitted) > 0 {
			d.Unread = append(d.Unread, unread)
		}
	}
	return groups.MeasureLags(ctx, direct, d.Unread)
}

// StateAdvice is extension.Applications.StateAdvice as a sentence, for the applications of a cluster. If none of them is
// concerned, the name of a changelog topic may still show an application that is not declared. Otherwise the result is "".
func StateAdvice(ctx context.Context, client *kgo.Client, topics []string) string {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	declared, _ := call.Applications.Send(ctx, client, call.None{})
	if advice := declared.Applications.StateAdvice(topics); advice != "" {
		return "Before the applications go on, " + advice + "."
	}
	if slices.ContainsFunc(topics, func(topic string) bool { return strings.HasSuffix(topic, "-changelog") }) {
		return "Delete the state directory of each Kafka Streams application before you start it."
	}
	return ""
}

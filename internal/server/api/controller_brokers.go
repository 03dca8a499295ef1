package api

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// changeBrokers serves call.ChangeBrokers.
func (a *ControllerAPI) changeBrokers(
	r *network.Request, change extension.BrokerChange,
) (extension.BrokerChanged, error) {
	ctx, cancel := withRequestTimeout(r)
	defer cancel()
	voters, err := a.host.Voters(ctx)
	if err != nil {
		return extension.BrokerChanged{}, err
	}
	// The controller knows no sizes. If the balancer objects, it only adds its own obstacles and the brokers' state.
	obstacle := a.balancerObstacle(change)
	change.DryRun = change.DryRun || obstacle != ""
	index := controller.IndexPartitions(a.host.Committed(), change.Brokers)
	reply, err := do[extension.BrokerChanged](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.ChangeBrokers(at, change, voters, index)
	})
	if err != nil {
		return extension.BrokerChanged{}, err
	}
	if obstacle != "" && !reply.Rejected {
		reply.Rejected, reply.Obstacles = true, []string{obstacle}
	}
	return reply, nil
}

// adoptPartitions serves call.Adopt.
func (a *ControllerAPI) adoptPartitions(r *network.Request, adopt extension.Adopt) (extension.Adopted, error) {
	if !a.host.Status().Active {
		return extension.Adopted{}, controller.ErrNotController // its metadata may be too old to say that nothing is pinned
	}
	pinned, err := pinnedPartitions(a.host.Committed(), adopt.Topics)
	if err != nil {
		return extension.Adopted{}, err
	}
	var adopted extension.Adopted
	for batch := range slices.Chunk(pinned, controller.MaxRecordsPerRequest) {
		count, err := submit[int](a, r, (*controller.Controller).Adopt, batch)
		if err != nil {
			return extension.Adopted{}, err
		}
		adopted.Partitions += count
	}
	return adopted, nil
}

// pinnedPartitions returns the partitions of the topics, or of all if none is named, that were assigned by hand.
func pinnedPartitions(image *metadata.Image, topics []string) (pinned []kafka.TopicPartition, err error) {
	selected := map[string]bool{}
	for _, name := range topics {
		if _, exists := image.Topic(name); !exists {
			return nil, &controller.Error{Err: controller.ErrUnknownTopicOrPartition, Message: fmt.Sprintf("topic %.249s", name)}
		}
		selected[name] = true
	}
	for name, topic := range image.Topics().All() {
		if len(topics) > 0 && !selected[name] {
			continue
		}
		for id, p := range topic.Partitions().All() {
			if p.Placement.Pinned() {
				pinned = append(pinned, kafka.TopicPartition{Topic: name, Partition: id})
			}
		}
	}
	return pinned, nil
}

// recordAdoption records an event if call.Adopt has handed partitions to the balancer.
func recordAdoption(r *network.Request, _ extension.Adopt, adopted extension.Adopted) {
	if adopted.Partitions > 0 {
		recordEvent(r, events.Entry{
			Reason: events.PartitionsAdopted, Info: events.AdminInfo{Partitions: int32(adopted.Partitions)},
		})
	}
}

// brokerChangeReasons has the event of each action that changes something.
var brokerChangeReasons = map[extension.BrokerAction]events.Reason{
	extension.StartMaintenance: events.MaintenanceStarted,
	extension.ResumeService:    events.BrokerResumed,
	extension.StartRemoval:     events.RemovalStarted,
	extension.FinishRemoval:    events.BrokerRemoved,
	extension.Readmit:          events.BrokerReadmitted,
}

// recordBrokerChanges records an event for each broker that call.ChangeBrokers has changed.
func recordBrokerChanges(r *network.Request, change extension.BrokerChange, changed extension.BrokerChanged) {
	for _, b := range changed.Brokers {
		if b.Changed {
			recordEvent(r, events.Entry{
				Reason: brokerChangeReasons[change.Action],
				Info:   events.AdminInfo{Node: &b.ID, Forced: len(changed.Obstacles) > 0},
			})
		}
	}
}

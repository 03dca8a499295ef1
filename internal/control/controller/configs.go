package controller

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// maxConfigLength is the longest value, in bytes, that a string of the metadata records can hold in Kafka.
const maxConfigLength = 32767

// AlteredResource is the outcome for one resource.
type AlteredResource struct {
	Resource metadata.ConfigResource
	Err      *Error
}

// AlterConfigsReply holds the IncrementalAlterConfigs or AlterConfigs results in request order.
type AlterConfigsReply struct{ Resources []AlteredResource }

// configChange sets one configuration key, or deletes it if value is nil.
type configChange struct {
	name  string
	value *string
}

// IncrementalAlterConfigs changes individual keys, atomically per resource (KIP-339). The caller must remove
// unauthorized resources first.
func (c *Controller) IncrementalAlterConfigs(at At, req *kmsg.IncrementalAlterConfigsRequest) Result {
	o := c.begin(at)
	var reply AlterConfigsReply
	seen := map[metadata.ConfigResource]int{}
	for _, r := range req.Resources {
		seen[metadata.ConfigResource{Type: int8(r.ResourceType), Name: r.ResourceName}]++
	}
	for _, r := range req.Resources {
		resource := metadata.ConfigResource{Type: int8(r.ResourceType), Name: r.ResourceName}
		err := o.checkResource(resource, seen[resource])
		var changes []configChange
		if err == nil {
			changes, err = o.incrementalChanges(resource, r.Configs)
		}
		if err == nil {
			err = o.checkNotMirrored(resource, changes)
		}
		if err == nil {
			err = o.applyConfigs(resource, changes)
		}
		reply.Resources = append(reply.Resources, AlteredResource{resource, err})
	}
	if req.ValidateOnly {
		// The records were built so that validation saw their effect. They are not written.
		o.recs = nil
	}
	return o.boundedResult(reply)
}

// AlterConfigs replaces all settings of resources: those that are not named are removed.
func (c *Controller) AlterConfigs(at At, req *kmsg.AlterConfigsRequest) Result {
	o := c.begin(at)
	var reply AlterConfigsReply
	seen := map[metadata.ConfigResource]int{}
	for _, r := range req.Resources {
		seen[metadata.ConfigResource{Type: int8(r.ResourceType), Name: r.ResourceName}]++
	}
	for _, r := range req.Resources {
		resource := metadata.ConfigResource{Type: int8(r.ResourceType), Name: r.ResourceName}
		err := o.checkResource(resource, seen[resource])
		if err == nil {
			err = o.replaceConfigs(resource, r.Configs)
		}
		reply.Resources = append(reply.Resources, AlteredResource{resource, err})
	}
	if req.ValidateOnly {
		// As in IncrementalAlterConfigs, the records served only the validation.
		o.recs = nil
	}
	return o.boundedResult(reply)
}

// replaceConfigs makes wanted the complete configuration of a resource.
func (o *op) replaceConfigs(resource metadata.ConfigResource, wanted []kmsg.AlterConfigsRequestResourceConfig) *Error {
	stored := o.img.Config(resource)
	var changes []configChange
	named := map[string]bool{}
	for _, w := range wanted {
		if w.Value == nil {
			return errorf(ErrInvalidRequest, "the value of %s is null", w.Name)
		}
		if named[w.Name] {
			return errorf(ErrInvalidRequest, "%s is given twice", w.Name)
		}
		named[w.Name] = true
		changes = append(changes, configChange{w.Name, w.Value})
	}
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		// Tools that replace all settings know nothing of applications, and would end the watching of each one unnoticed.
		_, isApplication := config.ApplicationOf(name)
		if !named[name] && !isApplication {
			// AlterConfigs is not incremental: a stored key that the request omits returns to its default.
			changes = append(changes, configChange{name, nil})
		}
	}
	if err := o.checkNotMirrored(resource, changes); err != nil {
		return err
	}
	return o.applyConfigs(resource, changes)
}

// checkResource validates a resource's type and name and rejects duplicates. As in Kafka, existence is checked only
// after the values.
func (o *op) checkResource(r metadata.ConfigResource, times int) *Error {
	if times > 1 {
		return errorf(ErrInvalidRequest, "the request names the resource more than once")
	}
	switch r.Type {
	case metadata.ResourceTopic:
		if r.Name == "" {
			return errorf(ErrInvalidRequest, "Default topic resources are not allowed.")
		}
		if wrong := kafka.ValidTopicName(r.Name); wrong != "" {
			return errorf(ErrInvalidTopic, "%s", wrong)
		}
	case metadata.ResourceBroker:
		if r.Name == "" {
			return nil // the cluster-wide defaults
		}
		id, err := strconv.ParseInt(r.Name, 10, 32)
		if err != nil || id < 0 {
			return errorf(ErrInvalidRequest, "broker name %q is not an id", r.Name)
		}
	case metadata.ResourceGroup:
		if r.Name == "" {
			return errorf(ErrInvalidRequest, "Default group resources are not allowed.")
		}
	case metadata.ResourceClientMetrics:
		if r.Name == "" {
			return errorf(ErrInvalidRequest, "Subscription name can't be empty")
		}
	case metadata.ResourceBrokerLogger:
		// Log levels belong to one process and are not stored in the metadata.
		return errorf(ErrInvalidRequest, "loggers are altered at their broker")
	default:
		return errorf(ErrUnsupportedVersion, "config resource type %d is not known", r.Type)
	}
	return nil
}

// resourceExists checks that a topic or node exists. Groups and client metrics subscriptions need not.
func (o *op) resourceExists(r metadata.ConfigResource) *Error {
	switch r.Type {
	case metadata.ResourceTopic:
		if _, ok := o.img.Topic(r.Name); !ok {
			return errorf(ErrUnknownTopicOrPartition, "The topic '%s' does not exist.", r.Name)
		}
	case metadata.ResourceBroker:
		if r.Name == "" {
			return nil // the cluster-wide defaults
		}
		id, err := strconv.ParseInt(r.Name, 10, 32)
		if err != nil {
			return errorf(ErrInvalidRequest, "broker name %q is not an id", r.Name)
		}
		_, isBroker := o.img.Broker(int32(id))
		_, isController := o.img.Controller(int32(id))
		// This node exists even if it has not registered, which old metadata versions do not allow a controller to do.
		if !isBroker && !isController && int32(id) != o.c.opt.NodeID {
			return errorf(ErrBrokerIDNotRegistered, "no node has id %d", id)
		}
	}
	return nil
}

// incrementalChanges resolves SET, DELETE, APPEND and SUBTRACT operations to final values.
func (o *op) incrementalChanges(
	resource metadata.ConfigResource, ops []kmsg.IncrementalAlterConfigsRequestResourceConfig,
) ([]configChange, *Error) {
	var changes []configChange
	named := map[string]bool{}
	for _, x := range ops {
		if named[x.Name] {
			return nil, errorf(ErrInvalidRequest, "%s is given twice", x.Name)
		}
		named[x.Name] = true
		switch x.Op {
		case kmsg.IncrementalAlterConfigOpSet:
			changes = append(changes, configChange{x.Name, x.Value})
		case kmsg.IncrementalAlterConfigOpDelete:
			changes = append(changes, configChange{x.Name, nil})
		case kmsg.IncrementalAlterConfigOpAppend, kmsg.IncrementalAlterConfigOpSubtract:
			def, known := definition(resource.Type, x.Name)
			if !known || def.Type != config.List {
				return nil, errorf(ErrInvalidConfig, "Can't %v to key %s because its type is not LIST.", x.Op, x.Name)
			}
			if x.Value == nil {
				return nil, errorf(ErrInvalidRequest, "the value of %s is null", x.Name)
			}
			// A key that is not set is edited starting from its default, so APPEND keeps the default's elements.
			value := o.listValue(resource, def)
			value = EditList(value, config.SplitList(*x.Value), x.Op)
			changes = append(changes, configChange{x.Name, new(strings.Join(value, ","))})
		default:
			return nil, errorf(ErrInvalidRequest, "operation %d is not known", x.Op)
		}
	}
	return changes, nil
}

// EditList appends the missing parts to list, or subtracts parts from it, in linear time.
func EditList(list, parts []string, op kmsg.IncrementalAlterConfigOp) []string {
	in := map[string]bool{}
	if op == kmsg.IncrementalAlterConfigOpSubtract {
		for _, part := range parts {
			in[part] = true
		}
		return slices.DeleteFunc(list, func(v string) bool { return in[v] })
	}
	for _, v := range list {
		in[v] = true
	}
	for _, part := range parts {
		if !in[part] {
			in[part] = true
			list = append(list, part)
		}
	}
	return list
}

// definition looks up a key for APPEND or SUBTRACT. As in Kafka, only topics and brokers support those.
func definition(resource int8, name string) (*config.Def, bool) {
	switch resource {
	case metadata.ResourceTopic:
		return config.TopicDef(name)
	case metadata.ResourceBroker:
		return config.BrokerDef(name)
	}
	return nil, false
}

// listValue returns the stored value of a list, or its default.
func (o *op) listValue(resource metadata.ConfigResource, def *config.Def) []string {
	if v, ok := o.img.ConfigValue(resource, def.Name); ok {
		return config.SplitList(v)
	}
	if def.Default != nil {
		return config.SplitList(*def.Default)
	}
	return nil
}

// applyConfigs validates the resulting configuration and adds the records.
func (o *op) applyConfigs(resource metadata.ConfigResource, changes []configChange) *Error {
	after := o.img.Config(resource)
	for _, ch := range changes {
		if ch.value == nil {
			delete(after, ch.name)
			continue
		}
		if len(*ch.value) > maxConfigLength {
			return errorf(ErrInvalidConfig, "The configuration value cannot be more than %d characters: %s",
				maxConfigLength, ch.name)
		}
		after[ch.name] = *ch.value
	}
	// Validate the whole result and not only the changes, because settings constrain each other.
	if err := o.checkConfigs(resource, after, changes); err != nil {
		return err
	}
	if err := o.resourceExists(resource); err != nil {
		return err
	}
	stored := o.img.Config(resource)
	if resource.Type == metadata.ResourceTopic {
		if err := o.checkSafetyNets(resource.Name, stored, after); err != nil {
			return err
		}
	}
	minISRChanged := false
	var recs []metadata.Record
	for _, ch := range changes {
		old, had := stored[ch.name]
		deletesNothing := ch.value == nil && !had
		setsSameValue := ch.value != nil && had && old == *ch.value
		// A broker's settings are written again even when they are the same: the file that a value names may have
		// changed.
		if (deletesNothing || setsSameValue) && resource.Type != metadata.ResourceBroker {
			continue
		}
		minISRChanged = minISRChanged || ch.name == "min.insync.replicas"
		rec := &metadata.ConfigRecord{
			ResourceType: resource.Type, ResourceName: resource.Name, Name: ch.name, Value: ch.value,
		}
		// A link would undo a deletion from settings that it still owns.
		changesOwner := ch.value != nil || metadata.IsMirrorOwner(o.img.ConfigOwner(resource))
		if changesOwner && belongsToTenant(resource) {
			rec.Unknown = metadata.OwnerTags(o.owner)
		}
		recs = append(recs, rec)
	}
	if minISRChanged && o.img.ELREnabled() {
		topic := "" // a cluster-wide change may affect every topic
		if resource.Type == metadata.ResourceTopic {
			topic = resource.Name
		}
		recs = append(recs, o.clearELR(topic)...)
	}
	o.add(recs...)
	return nil
}

// clearELR clears the ELRs of a topic ("" for all), because under a new min.insync.replicas the high watermark may pass
// those replicas. Partitions with an empty ISR keep their ELR, since their high watermark cannot move. Kafka clears
// those too, leaving them offline until an unclean election.
func (o *op) clearELR(name string) []metadata.Record {
	recs := []metadata.Record{&metadata.ClearELRRecord{TopicName: name}}
	// ClearELRRecord has no exceptions, so a later record writes the lists of such a partition again.
	keep := func(topic *metadata.Topic, p *metadata.Partition) {
		if len(p.ISR) == 0 && len(p.ELR)+len(p.LastKnownELR) > 0 {
			rec := metadata.NewPartitionChange(topic.ID, p.ID)
			rec.EligibleLeaderReplicas = orEmpty(p.ELR)
			rec.LastKnownELR = orEmpty(p.LastKnownELR)
			recs = append(recs, rec)
		}
	}
	if name == "" {
		o.eachPartition(keep)
	} else if topic, ok := o.img.Topic(name); ok {
		for _, p := range topic.Partitions().All() {
			keep(topic, p)
		}
	}
	return recs
}

// checkConfigs validates after, the configuration that a resource would have with the changes applied.
func (o *op) checkConfigs(resource metadata.ConfigResource, after map[string]string, changes []configChange) *Error {
	var err error
	switch resource.Type {
	case metadata.ResourceTopic:
		err = config.ValidateTopic(after)
		if err == nil {
			err = o.checkTiering(resource.Name, o.img.Config(resource), after)
		}
	case metadata.ResourceGroup:
		err = o.c.layers(o.img).ValidateGroup(after)
	case metadata.ResourceClientMetrics:
		err = config.ValidateClientMetrics(after)
		// Clients expect INVALID_REQUEST for some mistakes in a subscription, and INVALID_CONFIG for the rest.
		if _, ok := errors.AsType[*config.RequestError](err); ok {
			return errorf(ErrInvalidRequest, "%v", err)
		}
	case metadata.ResourceBroker:
		for _, ch := range changes {
			// The ELR is safe only if the controller and all leaders use the same minimum. A value for one broker would
			// differ, and so could the static values that apply after a deletion.
			mayDifferByNode := resource.Name != "" || ch.value == nil
			if ch.name == "min.insync.replicas" && o.img.ELREnabled() && mayDifferByNode {
				return errorf(ErrInvalidConfig,
					"with eligible leader replicas, min.insync.replicas is set for topics or for the whole cluster")
			}
			if err := checkApplication(resource, ch); err != nil {
				return err
			}
			if ch.name == "cordoned.log.dirs" && o.img.MetadataVersion() < metadata.LevelCordonedDirs {
				return errorf(ErrInvalidConfig, "cordoned.log.dirs needs metadata.version %d",
					metadata.LevelCordonedDirs)
			}
		}
		err = o.checkBackupInterval(resource, changes)
	}
	if err == nil {
		err = checkSupported(resource.Type, o.img.Config(resource), after)
	}
	if err != nil {
		return errorf(ErrInvalidConfig, "%v", err)
	}
	return nil
}

// checkApplication validates a change of a broker setting, if that setting stores an application.
func checkApplication(resource metadata.ConfigResource, change configChange) *Error {
	name, isApplication := config.ApplicationOf(change.name)
	if !isApplication || change.value == nil {
		return nil
	}
	if resource.Name != "" {
		return errorf(ErrInvalidConfig, "%s cannot be set for a single broker; declare the application with `stele apply`", change.name)
	}
	if _, err := extension.ParseApplication(name, *change.value); err != nil {
		return errorf(ErrInvalidConfig, "%v", err)
	}
	return nil
}

// checkSupported rejects new values of topic and group settings that would have no effect.
func checkSupported(resource int8, before, after map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		var def *config.Def
		switch resource {
		case metadata.ResourceTopic:
			def, _ = config.TopicDef(name)
		case metadata.ResourceGroup:
			def, _ = config.GroupDef(name)
		}
		old, had := before[name]
		// A value that is already stored, for example by Apache Kafka, must not block changes of other keys.
		unchanged := had && old == after[name]
		if def == nil || unchanged {
			continue
		}
		if err := def.CheckChange(after[name]); err != nil {
			return err
		}
	}
	return nil
}

package controller

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file creates, changes and deletes mirror links. mirror_topics.go has the states of their topics, and
// mirror_reports.go what the brokers find. See docs/design/mirroring.md.

// Bounds on links. Each one costs every broker a connection to each broker of its source.
const (
	maxMirrorLinks       = 100
	maxBootstrapServers  = 100
	maxMirrorTextLength  = 255 // of an address or a cluster ID
	maxMirrorPatternSize = maxConfigLength
)

// mirrorOp is an operation on links and mirrored topics, with its reply.
type mirrorOp struct {
	*op
	reply extension.MirrorChanged
}

func (o *mirrorOp) note(reason events.Reason, note extension.MirrorNote) {
	note.Reason = string(reason)
	o.reply.Notes = append(o.reply.Notes, note)
}

// ChangeMirror applies an operator's request in one batch. The reply is an extension.MirrorChanged. The caller must
// have authorized the request, and checked the client properties in it.
func (c *Controller) ChangeMirror(at At, change extension.MirrorChange) Result {
	o := &mirrorOp{op: c.begin(at)}
	var err *Error
	switch change.Action {
	case extension.MirrorCreate:
		err = o.createLink(change)
	case extension.MirrorUpdate:
		err = o.updateLink(change)
	case extension.MirrorGoBack:
		err = o.goBack(change)
	case extension.MirrorDelete:
		err = o.deleteLink(change.Link)
	case extension.MirrorNewAttempt:
		err = o.newAttempt(change.Link)
	case extension.MirrorDemote:
		err = o.demote(change)
	case extension.MirrorReverse:
		err = o.reverse(change)
	default:
		err = o.changeTopics(change)
	}
	if err != nil {
		return failed(err)
	}
	if change.Definition == nil {
		// A failover must succeed however full the metadata is.
		return o.atomicResult(o.reply)
	}
	return o.boundedResult(o.reply)
}

func (o *mirrorOp) findLink(name string) (*metadata.MirrorLink, *Error) {
	link, exists := o.img.MirrorLink(name)
	if !exists {
		return nil, errorf(ErrResourceNotFound, "there is no link %s; `stele mirror status` lists the links", name)
	}
	return link, nil
}

func (o *mirrorOp) createLink(change extension.MirrorChange) *Error {
	link, err := o.defineLink(change)
	if err != nil {
		return err
	}
	if existing, exists := o.img.MirrorLink(link.Name); exists {
		if sameDefinition(existing, link) {
			return nil // the client repeats a request whose response was lost
		}
		return errorf(ErrDuplicateResource, "the link %s exists; change it with `stele mirror update`, or "+
			"choose another name", link.Name)
	}
	if o.img.MirrorLinks().Len() >= maxMirrorLinks {
		return errorf(ErrPolicyViolation, "the cluster has %d links, which is the limit; delete one first",
			maxMirrorLinks)
	}
	o.moveProducerIDs()
	o.add(link.Record())
	o.note(events.MirrorLinkCreated, extension.MirrorNote{
		Link: link.Name, Detail: "the source is " + strings.Join(link.Bootstrap, ","),
	})
	return nil
}

func (o *mirrorOp) updateLink(change extension.MirrorChange) *Error {
	existing, err := o.findLink(change.Link)
	if err != nil {
		return err
	}
	link, err := o.defineLink(change)
	if err != nil {
		return err
	}
	if link.SourceClusterID != existing.SourceClusterID {
		return errorf(ErrInvalidRequest, "the link %s mirrors the cluster %s, and cannot be changed to mirror %s; "+
			"create another link", link.Name, existing.SourceClusterID, link.SourceClusterID)
	}
	if change.Definition.Properties == nil {
		kept, err := existing.PropertiesFor(link.Bootstrap)
		if err != nil {
			return errorf(ErrInvalidRequest, "%v", err)
		}
		link.Properties = kept
	}
	if sameDefinition(existing, link) {
		return nil
	}
	link.State, link.Attempt = existing.State, existing.Attempt
	link.Epoch = existing.Epoch + 1
	o.add(link.Record())
	o.note(events.MirrorLinkChanged, extension.MirrorNote{Link: link.Name})
	return nil
}

func sameDefinition(a, b *metadata.MirrorLink) bool {
	return a.SourceClusterID == b.SourceClusterID && reflect.DeepEqual(a.MirrorSettings, b.MirrorSettings) &&
		slices.Equal(a.Properties, b.Properties)
}

// defineLink validates the definition in a request, and returns it as a new link.
func (o *mirrorOp) defineLink(change extension.MirrorChange) (*metadata.MirrorLink, *Error) {
	definition := change.Definition
	switch {
	case definition == nil:
		return nil, errorf(ErrInvalidRequest, "the request does not define the link")
	case kafka.ValidTopicName(change.Link) != "":
		return nil, errorf(ErrInvalidRequest, "the name of a link must have 1 to 249 letters, digits, dots, "+
			"dashes and underscores")
	case definition.SourceClusterID == "" || len(definition.SourceClusterID) > maxMirrorTextLength:
		return nil, errorf(ErrInvalidRequest, "the cluster ID of the source must have 1 to %d bytes",
			maxMirrorTextLength)
	}
	if err := CheckMirrorSettings(definition.MirrorSettings); err != nil {
		return nil, err
	}
	link := &metadata.MirrorLink{
		Name: change.Link, State: extension.MirrorFollowing, MirrorSettings: definition.MirrorSettings,
		SourceClusterID: definition.SourceClusterID,
		// A broker may see a deletion and a new link of the same name in one step, and must then notice a change.
		Epoch: int32(o.next % (1 << 30)),
	}
	for _, name := range slices.Sorted(maps.Keys(definition.Properties)) {
		link.Properties = append(link.Properties, metadata.MirrorProperty{
			Name: name, Value: definition.Properties[name],
		})
	}
	return link, o.checkOneStandbyLink(link)
}

// CheckMirrorSettings returns an ErrInvalidRequest for settings that no link can have.
func CheckMirrorSettings(settings extension.MirrorSettings) *Error {
	if len(settings.Bootstrap) == 0 || len(settings.Bootstrap) > maxBootstrapServers {
		return errorf(ErrInvalidRequest, "a link needs 1 to %d bootstrap servers", maxBootstrapServers)
	}
	for _, address := range settings.Bootstrap {
		host, portText, _ := strings.CutLast(address, ":")
		port, err := strconv.ParseUint(portText, 10, 16)
		if host == "" || err != nil || port == 0 || len(address) > maxMirrorTextLength {
			return errorf(ErrInvalidRequest, "the bootstrap server %.300q is not of the form HOST:PORT", address)
		}
	}
	for _, pattern := range []string{settings.Topics, settings.Groups} {
		if len(pattern) > maxMirrorPatternSize {
			return errorf(ErrInvalidRequest, "a pattern of a link may have at most %d bytes", maxMirrorPatternSize)
		}
		if _, err := metadata.MirrorPattern(pattern); err != nil {
			return errorf(ErrInvalidRequest, "a pattern of the link is no regular expression: %.300v", err)
		}
	}
	hasSelection := settings.Topics != "" || settings.Groups != "" || settings.ACLs
	if settings.Standby && hasSelection {
		return errorf(ErrInvalidRequest, "a standby has all topics, groups and ACLs; leave out --topics, --groups and --acls")
	}
	if settings.RetentionMs != 0 && settings.RetentionMs < time.Second.Milliseconds() {
		return errorf(ErrInvalidRequest, "the retention of a link must be at least a second; 0 keeps all that the source has")
	}
	if settings.BytesPerSecond < 0 {
		return errorf(ErrInvalidRequest, "the throttle of a link must not be negative; 0 means no limit")
	}
	return nil
}

// The producer IDs of a cluster with links start in one of 2^22 ranges above 2^52. Kafka counts from 0 and a restored
// cluster from a small multiple of 2^40, and IDs below 2^53 are exact in JavaScript.
const (
	firstMovedProducerID = 1 << 52
	movedProducerRanges  = 1 << 22
	movedProducerRange   = 1 << 30
)

// moveProducerIDs moves the allocation of producer IDs away from that of any source, once in the life of the cluster.
// Otherwise a new producer could get the ID of a mirrored one, and its first batches would be taken for duplicates.
//
// A link may only read, so it cannot ask the source for its next ID. The range is random because the source can be a
// cluster that has moved too.
func (o *mirrorOp) moveProducerIDs() {
	if o.img.ProducerIDMove().To != 0 {
		return
	}
	from := max(o.img.NextProducerID(), o.img.FirstProducerID())
	to := max(from+1, firstMovedProducerID) + o.c.opt.Rand.Int64N(movedProducerRanges)*movedProducerRange
	o.add(metadata.ProducerIDMove{From: from, To: to}.Record(),
		&metadata.ProducerIDsRecord{BrokerID: -1, BrokerEpoch: -1, NextProducerID: to})
}

func (o *mirrorOp) deleteLink(name string) *Error {
	link, err := o.findLink(name)
	if err != nil {
		return err
	}
	for topic, state := range o.img.TopicsOf(link) {
		if state.ReadOnly() && !state.Kept() {
			return errorf(ErrPolicyViolation, "the link %s still mirrors topics, such as %s; promote or "+
				"delete them first", name, topic.Name)
		}
	}
	if err := o.removeUnusedACLs(link); err != nil {
		return err
	}
	o.add(link.RemoveRecord())
	o.note(events.MirrorLinkDeleted, extension.MirrorNote{Link: name})
	o.forgetDeletedMirrors()
	return nil
}

// forgetDeletedMirrors removes the states of deleted topics that neither an undelete nor a link needs any more.
func (o *op) forgetDeletedMirrors() {
	for id, state := range o.img.MirroredTopics().All() {
		if len(o.recs) >= MaxRecordsPerRequest {
			return // the next periodic check continues
		}
		if _, exists := o.img.TopicByID(id); exists || o.img.Restorable(id) {
			continue
		}
		// While the source has the topic, its link would create it again.
		if _, linked := o.img.MirrorLinkOf(state); !linked || state.Failure.SourceIsGone() {
			o.add(state.ForgetRecord())
		}
	}
}

// mirrorLinkBytes estimates the memory of one copy of a link.
func mirrorLinkBytes(link *metadata.MirrorLink) int {
	n := entryBytes + len(link.Topics) + len(link.Groups) + len(link.Bootstrap)*maxMirrorTextLength
	for _, property := range link.Properties {
		n += len(property.Name) + len(property.Value)
	}
	return n
}

// mirroredTopicBytes estimates the memory of one copy of a topic's state.
func mirroredTopicBytes(state *metadata.MirroredTopic) int64 {
	const itemBytes = 64
	items := len(state.Missed) + len(state.Promotion.Partitions) + len(state.SharedEnds)
	items += len(state.Target.Ends) + len(state.Target.Committing)
	return int64(entryBytes + len(state.Failure.Detail) + items*itemBytes)
}

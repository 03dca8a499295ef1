package api

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/sourcedial"
	"github.com/stelelog/stele/internal/server/mirrorlink"
	"github.com/stelelog/stele/internal/server/network"
)

// changeMirror serves call.ChangeMirror. It requires ALTER on the cluster, which lets a client grant itself any
// permission: a link creates topics, commits offsets and adds ACLs.
func (a *ControllerAPI) changeMirror(
	r *network.Request, change extension.MirrorChange,
) (extension.MirrorChanged, error) {
	if change.Definition != nil {
		if err := sourcedial.Check(change.Definition.Properties); err != nil {
			return extension.MirrorChanged{}, &controller.Error{Err: controller.ErrInvalidRequest, Message: err.Error()}
		}
	}
	changed, err := submit[extension.MirrorChanged](a, r, (*controller.Controller).ChangeMirror, change)
	changed.MetadataOffset = a.host.Committed().Offset()
	return changed, err
}

// reportMirror serves call.ReportMirror.
func (a *ControllerAPI) reportMirror(
	r *network.Request, report extension.MirrorReport,
) (extension.MirrorChanged, error) {
	r.ExemptFromQuotas()
	report.Principal = r.Principal.String()
	changed, err := submit[extension.MirrorChanged](a, r, (*controller.Controller).ReportMirror, report)
	changed.MetadataOffset = a.host.Committed().Offset()
	return changed, err
}

func recordMirrorChange[Change any](r *network.Request, _ Change, changed extension.MirrorChanged) {
	for _, note := range changed.Notes {
		entry := mirrorlink.Event(note)
		requester := fmt.Sprintf("request of %s:%s", r.Principal.Type, r.Principal.Name)
		if entry.Cause != "" {
			requester += "; " + entry.Cause
		}
		entry.Cause, entry.Actor, entry.Owner = requester, eventActor(r), r.Owner()
		r.RecordEvent(entry)
	}
}

// describeMirrors serves call.MirrorStatus. Links require DESCRIBE on the cluster, as do the errors of partitions,
// which name the source's addresses. It omits the topics on which the client lacks DESCRIBE.
func (a *brokerAPI) describeMirrors(r *network.Request, query extension.MirrorQuery) (extension.MirrorStatus, error) {
	// Without this error, a client would take the links that it may not see for missing.
	if query.Link != "" && !authorizeCluster(r, security.Describe) {
		return extension.MirrorStatus{}, kerr.ClusterAuthorizationFailed
	}
	named := map[string]bool{}
	for _, name := range query.Topics {
		if !authorizeTopic(r, security.Describe, name) {
			return extension.MirrorStatus{}, kerr.TopicAuthorizationFailed
		}
		named[name] = true
	}
	image := a.image()
	status := extension.MirrorStatus{MetadataOffset: image.Offset()}
	seesLinks := permitsCluster(r, security.Describe)
	for name, link := range image.MirrorLinks().All() {
		if seesLinks && (query.Link == "" || query.Link == name) {
			status.Links = append(status.Links, a.linkStatus(image, link))
		}
	}
	if seesLinks {
		status.Handovers = describeHandovers(r, image)
	}
	shown := map[kafka.UUID]bool{}
	for id, state := range image.MirroredTopics().All() {
		topic, exists := image.TopicByID(id)
		if !exists || (query.Link != "" && query.Link != state.Link) || (len(named) > 0 && !named[topic.Name]) {
			continue
		}
		if permitsTopic(r, security.Describe, topic.Name) {
			shown[id] = true
			status.Topics = append(status.Topics, state.Describe(topic))
		}
	}
	for _, p := range a.Links.Partitions() {
		if p.Error != "" && !seesLinks {
			p.Error = "copying fails; the details require DESCRIBE on the cluster"
		}
		if shown[p.TopicID] {
			status.Partitions = append(status.Partitions, p)
		}
	}
	return status, nil
}

func (a *brokerAPI) linkStatus(image *metadata.Image, link *metadata.MirrorLink) extension.MirrorLinkStatus {
	return extension.MirrorLinkStatus{
		Name: link.Name, State: link.State, MirrorSettings: link.MirrorSettings, SourceClusterID: link.SourceClusterID,
		Broker: image.MirrorBroker(), Sync: a.Links.Sync(link.Name), Point: a.Links.Point(link.Name),
	}
}

// probeMirrorSource serves call.ProbeMirror. It requires ALTER on the cluster, because it makes the broker connect to
// any address, and send the link's credentials there.
func (a *brokerAPI) probeMirrorSource(
	r *network.Request, probe extension.MirrorProbe,
) (extension.MirrorSource, error) {
	if probe.Definition != nil {
		if err := controller.CheckMirrorSettings(probe.Definition.MirrorSettings); err != nil {
			return extension.MirrorSource{Error: err.Message}, nil
		}
	}
	r.LeaveBuilders() // it waits for the source
	return a.Links.Probe(r.Context(), probe), nil
}

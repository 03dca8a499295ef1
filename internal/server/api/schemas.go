package api

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// SchemaRegistry is the broker's schema registry; see package registry.
type SchemaRegistry interface {
	// Serve responds to a request of the HTTP API.
	Serve(context.Context, security.RequestContext, extension.RegistryRequest) extension.RegistryResponse
	// CheckRecords returns an error unless the parts ("key" or "value") of all records have a schema of the topic. The error is a
	// *record.InvalidRecordError, unless the registry cannot tell at present. waited is the time spent waiting for other brokers.
	CheckRecords(
		ctx context.Context, topic string, parts []string, batch record.Batch, scheduler record.Scheduler,
	) (waited time.Duration, err error)
}

// serveRegistry serves call.SchemaRegistry.
func (a *brokerAPI) serveRegistry(r *network.Request, request extension.RegistryRequest) (resp extension.RegistryResponse, _ error) {
	if a.RegistryAddress == nil {
		return resp, nil
	}
	if request.Method != "" {
		r.Enter(activity.Replication)
		client := security.RequestContext{
			Principal: r.Principal, ClientAddr: r.ClientAddr, Listener: r.Listener, APIKey: r.Key, ClientID: r.ClientID,
		}
		resp = a.Registry.Serve(r.Context(), client, request)
	}
	resp.RegistryAddress = *a.RegistryAddress
	return resp, nil
}

// readSchemaLog serves call.ReadSchemaLog.
func (a *brokerAPI) readSchemaLog(r *network.Request, from extension.SchemaLogPosition) (page extension.SchemaLogPage, err error) {
	r.WaitOutsideBuilders(func() { page, err = a.SchemaLog.ServeRead(r.Context(), from) })
	return page, err
}

// appendSchemaLog serves call.AppendSchemaLog.
func (a *brokerAPI) appendSchemaLog(r *network.Request, request extension.SchemaLogAppend) (bool, error) {
	r.Enter(activity.Replication)
	return a.SchemaLog.ServeAppend(r.Context(), request)
}

// countOtherRegistries serves call.OtherRegistries.
func (a *brokerAPI) countOtherRegistries(r *network.Request, none call.None) (int, error) {
	return a.SchemaLog.CountOtherRegistries(r.Context(), none)
}

// checkSchemaIDs applies the topic's schema.id.validation to a batch that has not been validated yet.
func (a *brokerAPI) checkSchemaIDs(r *network.Request, topic string, batch record.Batch) error {
	resource := metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}
	parts, _ := a.image().ConfigValue(resource, config.TopicSchemaIDValidation.Name())
	if strings.TrimSpace(parts) == "" {
		return nil
	}
	// The log rejects such a batch later, with the error that Kafka returns.
	if len(batch) < record.HeaderSize || batch.VerifyCRC() != nil {
		return nil
	}
	if a.Registry == nil {
		return &record.InvalidRecordError{
			Index: -1, Reason: "the topic has schema.id.validation, but this broker was built without the schema registry",
		}
	}
	ctx := r.Context()
	r.StartClock() // Context has stopped the clock, but decompression counts towards the client's request quota
	waited, err := a.Registry.CheckRecords(ctx, topic, config.SplitList(parts), batch, r.CPU())
	r.DiscountWait(waited)
	if _, isInvalid := errors.AsType[*record.InvalidRecordError](err); err == nil || isInvalid {
		return err
	}
	// The schema may be registered, so the producer must retry. This code tells it that nothing was appended.
	return &call.Error{Code: kerr.NotEnoughReplicas, Message: "the schema IDs cannot be checked: " + err.Error()}
}

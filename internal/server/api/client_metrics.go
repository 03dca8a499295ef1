package api

import (
	"crypto/rand"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/network"
)

func telemetryClient(r *network.Request, instance kafka.UUID) clientmetrics.Client {
	return clientmetrics.Client{
		Instance: instance, ID: r.ClientID, Principal: r.Principal.String(), SoftwareName: r.SoftwareName,
		SoftwareVersion: r.SoftwareVersion, Address: r.ClientAddr.String(), Port: r.ClientPort(),
	}
}

// getTelemetrySubscriptions tells a client which metrics to push (KIP-714). As in Kafka, it needs no ACL.
func (a *brokerAPI) getTelemetrySubscriptions(
	r *network.Request, req *kmsg.GetTelemetrySubscriptionsRequest,
) *kmsg.GetTelemetrySubscriptionsResponse {
	resp, instance := req.ResponseKind().(*kmsg.GetTelemetrySubscriptionsResponse), req.ClientInstanceID
	if instance == [16]byte{} {
		_, _ = rand.Read(instance[:]) // never fails
	}
	s, err := a.ClientMetrics.Subscribe(telemetryClient(r, instance))
	resp.ErrorCode = errorCode(err)
	if err == nil {
		resp.ClientInstanceID, resp.SubscriptionID, resp.RequestedMetrics = instance, s.ID, s.Metrics
		resp.AcceptedCompressionTypes = []int8{int8(record.Zstd), int8(record.LZ4), int8(record.Gzip), int8(record.Snappy)}
		resp.PushIntervalMillis, resp.DeltaTemporality = int32(s.Interval.Milliseconds()), true
		resp.TelemetryMaxBytes = int32(a.Config.Int(config.TelemetryMaxBytes))
	}
	return resp
}

// pushTelemetry receives a client's metrics (KIP-714). As in Kafka, it needs no ACL.
func (a *brokerAPI) pushTelemetry(r *network.Request, req *kmsg.PushTelemetryRequest) *kmsg.PushTelemetryResponse {
	resp := req.ResponseKind().(*kmsg.PushTelemetryResponse)
	resp.ErrorCode = errorCode(a.ClientMetrics.Push(telemetryClient(r, req.ClientInstanceID), clientmetrics.Push{
		Subscription: req.SubscriptionID, Terminating: req.Terminating, Codec: record.Codec(req.CompressionType),
		Metrics: req.Metrics,
	}))
	return resp
}

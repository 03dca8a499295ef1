package api

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// describeClientQuotas lists user, client id and IP quotas from this broker's metadata image (KIP-546).
func (a *brokerAPI) describeClientQuotas(
	r *network.Request, req *kmsg.DescribeClientQuotasRequest,
) *kmsg.DescribeClientQuotasResponse {
	resp := req.ResponseKind().(*kmsg.DescribeClientQuotasResponse)
	fail := func(code int16, message string) *kmsg.DescribeClientQuotasResponse {
		resp.ErrorCode, resp.ErrorMessage, resp.Entries = code, &message, nil
		return resp
	}
	if !authorizeCluster(r, security.DescribeConfigs) {
		return fail(kerr.ClusterAuthorizationFailed.Code, kerr.ClusterAuthorizationFailed.Description)
	}
	found, wrong := controller.DescribeClientQuotas(a.image(), req)
	if wrong != nil {
		return fail(faultCode(wrong), wrong.Message)
	}
	resp.ErrorMessage, resp.Entries = new(""), []kmsg.DescribeClientQuotasResponseEntry{}
	for _, quota := range found {
		entry := kmsg.NewDescribeClientQuotasResponseEntry()
		for _, part := range quota.Entity {
			entity := kmsg.NewDescribeClientQuotasResponseEntryEntity()
			entity.Type, entity.Name = part.EntityType, part.EntityName
			entry.Entity = append(entry.Entity, entity)
		}
		for key, limit := range quota.Values().All() {
			value := kmsg.NewDescribeClientQuotasResponseEntryValue()
			value.Key, value.Value = key, limit
			entry.Values = append(entry.Values, value)
		}
		resp.Entries = append(resp.Entries, entry)
	}
	return resp
}

// hostLookupTimeout bounds all DNS lookups of one request.
const hostLookupTimeout = 5 * time.Second

// alterClientQuotas sets and removes quotas. Unresolvable hosts are rejected here, because the controller does no IO.
func (a *ControllerAPI) alterClientQuotas(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.AlterClientQuotasRequest)
	if !authorizeCluster(r, security.AlterConfigs) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	resp := req.ResponseKind().(*kmsg.AlterClientQuotasResponse)
	known := *req
	known.Entries = nil
	lookups, cancel := context.WithTimeout(r.Context(), hostLookupTimeout)
	defer cancel()
	for _, entry := range req.Entries {
		response := kmsg.NewAlterClientQuotasResponseEntry()
		for _, part := range entry.Entity {
			entity := kmsg.NewAlterClientQuotasResponseEntryEntity()
			entity.Type, entity.Name = part.Type, part.Name
			response.Entity = append(response.Entity, entity)
		}
		if host, ok := knownHosts(lookups, entry.Entity); ok {
			known.Entries = append(known.Entries, entry)
		} else {
			response.ErrorCode, response.ErrorMessage =
				kerr.InvalidRequest.Code, new(host+" is not a valid IP or resolvable host.")
		}
		resp.Entries = append(resp.Entries, response)
	}
	reply, err := submit[controller.AlterClientQuotasReply](a, r, (*controller.Controller).AlterClientQuotas, &known)
	if err != nil {
		return nil, err
	}
	outcomes := reply.Entries
	for i := range resp.Entries {
		if response := &resp.Entries[i]; response.ErrorCode == 0 {
			response.ErrorCode, response.ErrorMessage = faultCode(outcomes[0].Err), faultMessage(outcomes[0].Err)
			outcomes = outcomes[1:]
		}
	}
	return resp, nil
}

// knownHosts reports whether every ip component of entity is an address or a resolvable name. If not, it returns the
// first invalid one.
func knownHosts(ctx context.Context, entity []kmsg.AlterClientQuotasRequestEntryEntity) (host string, ok bool) {
	for _, part := range entity {
		if part.Type != "ip" || part.Name == nil || *part.Name == "" {
			continue
		}
		if _, err := netip.ParseAddr(*part.Name); err == nil {
			continue
		}
		if _, err := net.DefaultResolver.LookupHost(ctx, *part.Name); err != nil {
			return *part.Name, false
		}
	}
	return "", true
}

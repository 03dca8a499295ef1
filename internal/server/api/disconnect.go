package api

import (
	"net"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// disconnectClients serves call.Disconnect.
func (a *brokerAPI) disconnectClients(
	r *network.Request, selected extension.Disconnect,
) (extension.Disconnected, error) {
	// An empty field matches all connections, so a mistake must not be read as one.
	host := net.ParseIP(selected.Host)
	hasInvalidHost := selected.Host != "" && host == nil
	if hasInvalidHost || selected == (extension.Disconnect{}) {
		return extension.Disconnected{}, kerr.InvalidRequest
	}
	closed := r.DisconnectClients(selected.Principal, host)
	if closed > 0 {
		recordEvent(r, events.Entry{Reason: events.ClientsDisconnected, Info: events.AdminInfo{
			Principal: activity.Clip(selected.Principal), Host: selected.Host, Connections: closed,
		}})
	}
	return extension.Disconnected{Connections: closed}, nil
}

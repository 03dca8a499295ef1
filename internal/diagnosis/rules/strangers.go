package rules

import (
	"slices"

	"github.com/stelelog/stele/internal/telemetry/activity"
)

// A stranger is a client that has shown no right to use the cluster. Anyone who reaches a port can be a stranger, so the
// findings about strangers are quiet, and are kept apart from the findings about applications.

const anonymous = "User:ANONYMOUS"

// apisBeforeLogin has what a client can get wrong before it has authenticated.
var apisBeforeLogin = []string{activity.Connection, "ApiVersions", "SaslHandshake", "SaslAuthenticate"}

// isOfStranger reports whether the clients of a symptom are strangers.
func (s *Snapshot) isOfStranger(y *activity.Symptom) bool {
	isUnauthenticated := y.Principal == "" || y.Principal == anonymous
	// Either the network of an application is poor, or a scanner sends half a request.
	isIncomplete := y.Error == activity.PacketsMissing || y.Phase == activity.Queue.String()
	switch {
	case s.Declared.Applications.OfPrincipal(y.Principal) != nil:
		return false
	case isUnauthenticated && isIncomplete:
		return !s.isEstablished(y.Principal, y.Host)
	case isUnauthenticated && slices.Contains(apisBeforeLogin, y.API):
		return true
	case y.Error == activity.AuthenticationFailed:
		// Anyone can try a user's name. From a host on which that user has worked, it is an application with an old password.
		return !s.isEstablished(y.Principal, y.Host)
	}
	// An application that has lost its last ACL is no stranger, even if it was restarted on another host.
	return y.Unauthorized && !s.anyEstablished(func(principal string, _ []string) bool { return principal == y.Principal })
}

// isEstablished reports whether a principal has written or read records from a host.
func (s *Snapshot) isEstablished(principal, host string) bool {
	return s.anyEstablished(func(known string, hosts []string) bool { return known == principal && slices.Contains(hosts, host) })
}

// isEstablishedHost reports whether any principal has written or read records from a host.
func (s *Snapshot) isEstablishedHost(host string) bool {
	return s.anyEstablished(func(_ string, hosts []string) bool { return slices.Contains(hosts, host) })
}

// anyEstablished reports whether an entry of any broker's activity.Health.Established matches. It also returns true if no
// broker reports such entries, because an application must not be taken for a stranger.
func (s *Snapshot) anyEstablished(matches func(principal string, hosts []string) bool) bool {
	isReported := false
	for _, b := range s.brokersWithClients() {
		isReported = isReported || b.Status.Clients.Established != nil
		for principal, hosts := range b.Status.Clients.Established {
			if matches(principal, hosts) {
				return true
			}
		}
	}
	return !isReported
}

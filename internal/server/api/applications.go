package api

import (
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// describeApplications serves call.Applications. It hides no name, because DESCRIBE on the cluster also lists all ACLs.
func (a *brokerAPI) describeApplications(_ *network.Request, _ call.None) (extension.DeclaredApplications, error) {
	image := a.image()
	settings := lifecycle.Layers(image, a.Config, a.ID)
	writes, uptime := a.LastWrites()
	declared := extension.DeclaredApplications{
		ClusterName:  settings.EffectiveBroker().String(config.ClusterName),
		Receivers:    slices.Sorted(maps.Keys(settings.ReceiverURLs())),
		Applications: image.Applications(), SilentMs: map[string]int64{}, UptimeMs: uptime.Milliseconds(),
	}
	for _, write := range writes {
		for _, name := range possibleWriters(declared.Applications, write) {
			if silentMs, isKnown := declared.SilentMs[name]; !isKnown || write.Ago.Milliseconds() < silentMs {
				declared.SilentMs[name] = write.Ago.Milliseconds()
			}
		}
	}
	return declared, nil
}

// readerPositions serves call.ReaderPositions.
func (a *brokerAPI) readerPositions(r *network.Request, _ call.None) (extension.ReaderPositions, error) {
	return coordinator.ReaderPositions(r.Context(), a.Groups, a.ShareCoordinator), nil
}

// possibleWriters returns the names of the applications that may have made a write.
func possibleWriters(all extension.Applications, write activity.LastWrite) (names []string) {
	if application := all.OfPrincipal(write.Principal); application != nil {
		return []string{application.Name}
	}
	if write.Principal != security.Anonymous.String() {
		return nil
	}
	// On a listener without logins, only the topic tells the applications apart.
	for i := range all {
		if all[i].MayWrite(write.Topic) {
			names = append(names, all[i].Name)
		}
	}
	return names
}

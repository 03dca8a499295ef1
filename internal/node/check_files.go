package node

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security/authn"
)

// ListenerReport is the result of loading one listener's TLS and SASL configuration.
type ListenerReport struct {
	Name string
	// Err would stop the start. The other fields are then empty.
	Err      error
	Warnings []string
	// Own and Clients are the results of authn.Listener.Incompatibilities.
	Own, Clients []authn.Incompatibility
}

// CheckListeners loads the key stores, trust stores, keytabs and JAAS files of the node that c configures, as its start
// would. It binds no port, contacts no server and changes nothing, so Kafka may be running with the same files.
func CheckListeners(c *config.Broker) (reports []ListenerReport) {
	opts := Options{}.withDefaults()
	security := &securityPart{shared: &shared{config: c, fs: opts.FS, opts: opts}}
	uses, _ := security.listenerUses()
	for _, o := range uses {
		if o.Protocol == config.Plaintext {
			continue
		}
		o.Metadata, o.Env = metadata.EmptyImage, security.securityEnv()
		l, err := authn.NewListener(o, c)
		if err != nil {
			// The node would not start. The other listeners are still checked, so that one run shows every problem.
			reports = append(reports, ListenerReport{Name: o.Name, Err: err})
			continue
		}
		report := ListenerReport{Name: o.Name, Warnings: l.Warnings()}
		report.Own, report.Clients = l.Incompatibilities()
		l.Close()
		reports = append(reports, report)
	}
	return reports
}

package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security/acl"
)

// brokerConfig returns the configuration of a broker, as far as the broker has revealed it.
func (s *Snapshot) brokerConfig(id int32) *config.Broker {
	values := map[string]string{}
	for _, setting := range s.BrokerSettings[id] {
		if setting.Value != nil {
			values[setting.Name] = *setting.Value
		}
	}
	return config.Unchecked(values)
}

func (s *Snapshot) brokersHidingSecurity() (ids []int32) {
	isHidden := func(setting brokers.Setting) bool {
		return setting.Value == nil && (setting.Name == "super.users" || setting.Name == "allow.everyone.if.no.acl.found")
	}
	for _, b := range s.Brokers {
		settings, isKnown := s.BrokerSettings[b.Broker.Broker]
		if !isKnown || slices.ContainsFunc(settings, isHidden) {
			ids = append(ids, b.Broker.Broker)
		}
	}
	return ids
}

// routableListeners returns the listeners that other hosts can reach: those bound to a routable address, whatever they
// advertise, and those that advertise one, as behind a proxy on the same host.
func routableListeners(c *config.Broker) []config.Listener {
	return slices.DeleteFunc(slices.Concat(c.ClientListeners(), c.ControllerListeners()), func(l config.Listener) bool {
		advertisesRoutable := slices.ContainsFunc(c.AdvertisedListeners(), func(advertised config.Listener) bool {
			return advertised.Name == l.Name && !isLoopback(advertised.Host)
		})
		return isLoopback(l.Host) && !advertisesRoutable
	})
}

// isForDevelopment reports whether the cluster can be reached only from its own host.
func (s *Snapshot) isForDevelopment() bool {
	return !slices.ContainsFunc(s.Brokers, func(b admin.Probe) bool {
		return !isLoopback(b.Host) || len(routableListeners(s.brokerConfig(b.Broker.Broker))) > 0
	})
}

// securityRiskTexts has what the security risks say, the worst first.
var securityRiskTexts = []Finding{
	{
		Check: OpenListener, Summary: "other hosts can connect without logging in",
		Advice: "move the clients and the nodes to SASL_SSL listeners (ports that require a login and encrypt), and " +
			"then remove these; " + howToSecure,
	},
	{
		Check: AnonymousSuperUser, Summary: "a client that does not log in may do everything",
		Advice: "first let the nodes log in on the controller and inter-broker listeners, and then remove User:ANONYMOUS " +
			"from super.users; " + howToSecure,
	},
	{
		Check: NoAuthorizer, Summary: "every user who can log in may do everything, because no ACL is enforced",
		Advice: "turn on the authorizer and give each application its ACLs (permissions) with `stele acl add`; the setting is " +
			"authorizer.class.name=" + config.StandardAuthorizer + " on every node; " + howToSecure,
	},
	{
		Check: OpenWithoutACL, Summary: "every user may use and delete the topics and groups that have no ACL",
		Advice: "give each application its ACLs, and put the nodes and the administrator into super.users; then remove " +
			"allow.everyone.if.no.acl.found, and restart the nodes one at a time",
	},
	{
		Check: UnencryptedListener, Summary: "logins and records cross the network without encryption",
		Advice: "move the clients and the nodes to SASL_SSL listeners (ports that require a login and encrypt); " +
			howToSecure,
	},
}

func (s *Snapshot) securityRisks() (risks []Finding) {
	byBroker := map[int32]map[string][]string{}
	for id := range s.BrokerSettings {
		byBroker[id] = securityWeaknesses(s.brokerConfig(id))
	}
	for _, f := range securityRiskTexts {
		brokersOf := map[string][]int32{}
		for _, id := range slices.Sorted(maps.Keys(byBroker)) {
			for _, weakness := range byBroker[id][f.Check] {
				brokersOf[weakness] = append(brokersOf[weakness], id)
				f.Nodes = distinct(f.Nodes, []int32{id})
			}
		}
		for _, weakness := range slices.Sorted(maps.Keys(brokersOf)) {
			f.Evidence = append(f.Evidence, admin.NameBrokers(brokersOf[weakness])+": "+weakness)
			f.subject += weakness // accepting one open listener must not hide the next
		}
		risks = append(risks, f.ifAnyNode()...)
	}
	return risks
}

// securityWeaknesses returns the evidence in one broker's settings, by check.
func securityWeaknesses(c *config.Broker) map[string][]string {
	found := map[string][]string{}
	add := func(check, format string, args ...any) {
		found[check] = append(found[check], fmt.Sprintf(format, args...))
	}
	routable := routableListeners(c)
	for _, l := range slices.Concat(c.ClientListeners(), c.ControllerListeners()) {
		protocol, err := c.SecurityProtocol(l.Name)
		if err != nil {
			continue // the broker runs, so it has only not revealed the protocol
		}
		clientAuth := config.Layers{Static: c}.Listener(l.Name, "").String(config.SSLClientAuth)
		authenticates := protocol.SASL() || (protocol.TLS() && strings.EqualFold(clientAuth, "required"))
		if authenticates && c.String(config.AuthorizerClassName) == "" {
			found[NoAuthorizer] = []string{"authorizer.class.name is not set"}
		}
		switch {
		case !slices.Contains(routable, l):
		case protocol == config.Plaintext:
			add(OpenListener, "listener %s on port %d uses PLAINTEXT", l.Name, l.Port)
		case !authenticates:
			add(OpenListener, "listener %s on port %d uses SSL without ssl.client.auth=required", l.Name, l.Port)
		case !protocol.TLS():
			add(UnencryptedListener, "listener %s on port %d uses SASL_PLAINTEXT", l.Name, l.Port)
		}
	}
	// Doctor cannot ask a dedicated controller, but a broker knows the protocol with which it connects there.
	names := c.List(config.ControllerListenerNames)
	usesRemoteControllers := len(routable) > 0 && len(c.ControllerListeners()) == 0 && len(names) > 0
	if usesRemoteControllers {
		if protocol, err := c.SecurityProtocol(names[0]); err == nil && protocol == config.Plaintext {
			add(OpenListener, "the controllers' listener %s uses PLAINTEXT", names[0])
		}
	}
	if c.String(config.AuthorizerClassName) == "" {
		return found
	}
	if slices.Contains(config.SplitPrincipals(c.String(config.SuperUsers)), anonymous) {
		add(AnonymousSuperUser, "super.users has %s", anonymous)
	}
	if c.Bool(config.AllowEveryoneIfNoACLFound) {
		add(OpenWithoutACL, "allow.everyone.if.no.acl.found is true")
	}
	return found
}

// openACLRisk finds the ACLs with which anybody can grant itself all other permissions, or act as a node.
func (s *Snapshot) openACLRisk() []Finding {
	f := Finding{
		Check: OpenACL, Summary: "an ACL makes every user, or a client that does not log in, an administrator",
		Advice: "give the nodes and the administrators their own ACLs, and then delete these with `stele acl remove`",
	}
	powerful := []kmsg.ACLOperation{
		kmsg.ACLOperationAll, kmsg.ACLOperationAlter, kmsg.ACLOperationAlterConfigs, kmsg.ACLOperationClusterAction,
	}
	for _, entry := range s.ClusterACLs {
		isForAnybody := entry.Principal == acl.Everyone.String() || entry.Principal == anonymous
		if operation := kmsg.ACLOperation(entry.Operation); isForAnybody && slices.Contains(powerful, operation) {
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s has %s on the cluster", entry.Principal, operation))
		}
	}
	if len(f.Evidence) == 0 {
		return nil
	}
	f.subject = strings.Join(f.Evidence, ", ")
	return []Finding{f}
}

package desired

import (
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// Cluster is the state of a cluster, as far as a file can describe it.
type Cluster struct {
	ID       string
	Topics   map[string]Topic // without the internal topics
	Users    []string         // sorted
	ACLs     []ACL
	Quotas   map[string]Quota // by Quota.Name
	Settings Settings         // without secrets, and without those that store applications

	// StoresApplications is false if a broker runs Apache Kafka or release 0.1.0. The next two fields are then empty.
	StoresApplications bool
	Applications       extension.Applications
	Receivers          []string // the names of the receivers of notifications

	// StandbyLink names the link from which the cluster gets its topics, users, applications, ACLs and quotas, if it is a standby.
	StandbyLink string

	// EnforcesACLs is false if the cluster has no authorizer.
	EnforcesACLs bool
	// SuperUsers has the principals of super.users. It is empty if the brokers do not show that setting.
	SuperUsers []string
	// AllowsWithoutACL is allow.everyone.if.no.acl.found.
	AllowsWithoutACL bool
}

// everyone is the principal whose ACLs apply to all principals.
var everyone = principalOf(wildcard)

// administratorsByACL returns the principals whom an ACL allows to act as a node, or to change users and ACLs.
func (c *Cluster) administratorsByACL() (principals []string) {
	operations := []security.Operation{security.All, security.Alter, security.ClusterAction}
	for _, a := range c.ACLs {
		if a.Type == security.Cluster && !a.Deny && slices.Contains(operations, a.Operation) {
			principals = append(principals, a.Principal)
		}
	}
	return principals
}

// isOpenUntilFirstACL reports whether every principal may administer the cluster only because it has no ACL yet.
func (c *Cluster) isOpenUntilFirstACL() bool {
	return c.AllowsWithoutACL && !slices.ContainsFunc(c.ACLs, func(a ACL) bool { return a.Type == security.Cluster })
}

// isThrottle reports whether a setting belongs to a running reassignment, which also removes the setting.
func isThrottle(setting string) bool { return strings.Contains(setting, ".replication.throttled.") }

// isEssential reports whether a cluster-wide setting stays although the file omits it. The controller itself sets
// min.insync.replicas (KIP-966). Without the others, the nodes could lose their connections or their remote store.
func isEssential(setting string) bool {
	definition, isKnown := config.LookupBroker(setting)
	securesListener := isKnown && definition.IsListenerSecurity()
	// Every `stele notify add` writes this filter together with a receiver's URL. The URL is a secret that a file does not
	// describe, so adding a receiver would otherwise cause drift.
	filtersReceivers := setting == config.NotifyCriticalOnly.Name()
	// One file serves staging, production and the standby, which differ in their names.
	namesCluster := setting == config.ClusterName.Name()
	return setting == "min.insync.replicas" || securesListener || filtersReceivers || namesCluster ||
		config.IsStoreSetting(setting) || isThrottle(setting)
}

// safeguards matches the settings of a cluster or a topic that protect records, or that notify somebody. Other commands
// and guides set them, so a file easily omits them, and nobody would notice their removal before a failure.
var safeguards = regexp.MustCompile(`^(log\.)?(remote|local\.retention|flush|discarded)\.` +
	`|^(doctor|unclean\.leader|deletion\.protection|delete\.topic)\.` +
	`|(replication\.factor|min\.insync\.replicas|min\.isr)$`)

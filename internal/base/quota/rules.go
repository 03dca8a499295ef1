package quota

import "fmt"

// Kind is the resource that a client quota limits.
type Kind uint8

// The kinds of client quota.
const (
	Produce     Kind = iota // bytes of Produce requests per second (KIP-13)
	Fetch                   // bytes of Fetch responses per second (KIP-13)
	Request                 // request time, in percent of one thread (KIP-124)
	Mutations               // created or deleted partitions per second (KIP-599)
	Connections             // new connections per second from one IP address (KIP-612)
	Kinds                   // the number of kinds
)

var kindNames = [Kinds]string{
	"producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate",
	"connection_creation_rate",
}

// String returns the quota's key in AlterClientQuotas.
func (k Kind) String() string { return kindNames[k] }

// Limits holds the quotas of one entity. 0 means that the entity does not set the quota.
type Limits [Kinds]float64

// Match says which names one component of an entity applies to.
type Match uint8

// The ways in which a component matches.
const (
	Absent  Match = iota // the entity does not have the component
	Default              // any name, each with its own usage
	Exact                // one name
)

// Component is the user, client id or IP address of an entity. Name is empty unless Match is Exact.
type Component struct {
	Match Match
	Name  string
}

// Entity is what quotas are configured for: a user, a client id, both, or an IP address.
type Entity struct{ User, ClientID, IP Component }

// String formats the entity as the command line does, for example "user=ann,client-id=<default>".
func (e Entity) String() (text string) {
	for i, c := range []Component{e.User, e.ClientID, e.IP} {
		if c.Match == Absent {
			continue
		}
		if c.Match == Default {
			c.Name = "<default>"
		}
		if text != "" {
			text += ","
		}
		text += fmt.Sprintf("%s=%s", []string{"user", "client-id", "ip"}[i], c.Name)
	}
	return text
}

// Rules gives the configured quotas. It must be immutable.
type Rules interface {
	// QuotaLimits returns the quotas that are set on exactly this entity.
	QuotaLimits(Entity) Limits
}

// Quota is the quota of one kind that applies to a client. The zero value means that none does.
type Quota struct {
	Kind   Kind
	Limit  float64 // in the unit of Kind
	Entity Entity  // where it is configured
	// Clients that have the same names here share their usage. Each is empty if Entity lacks the component.
	user, name string
}

// Applies reports whether there is a quota.
func (q *Quota) Applies() bool { return q.Limit > 0 }

// precedence is the order in which Kafka looks for a client's quota, as pairs of user and client id.
var precedence = [...][2]Match{
	{Exact, Exact}, {Exact, Default}, {Exact, Absent},
	{Default, Exact}, {Default, Default}, {Default, Absent},
	{Absent, Exact}, {Absent, Default},
}

// ForClient returns a client's quota of the given kind. It does not allocate.
func ForClient(rules Rules, kind Kind, user, clientID string) Quota {
	for _, level := range precedence {
		e := Entity{User: component(level[0], user), ClientID: component(level[1], clientID)}
		if limit := rules.QuotaLimits(e)[kind]; limit > 0 {
			q := Quota{Kind: kind, Limit: limit, Entity: e}
			if level[0] != Absent {
				q.user = user
			}
			if level[1] != Absent {
				q.name = clientID
			}
			return q
		}
	}
	return Quota{}
}

// ForAddress returns the connection quota of an IP address in canonical form. host is a name that resolves to it and
// may have a quota of its own, or empty.
func ForAddress(rules Rules, ip, host string) Quota {
	for _, c := range [...]Component{{Exact, ip}, {Exact, host}, {Default, ""}} {
		e := Entity{IP: c}
		if limit := rules.QuotaLimits(e)[Connections]; limit > 0 {
			return Quota{Kind: Connections, Limit: limit, Entity: e, name: ip}
		}
	}
	return Quota{}
}

func component(match Match, name string) Component {
	if match != Exact {
		name = ""
	}
	return Component{match, name}
}

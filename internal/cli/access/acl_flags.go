package access

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// aclOptions holds the flags that select resources, operations and principals.
type aclOptions struct {
	names                   map[security.ResourceType]*[]string
	cluster                 bool
	operations              []string
	producer, consumer      bool
	pattern                 string
	allow, deny, principals []string
	allowHosts, denyHosts   []string
}

func (o *aclOptions) addResourceFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	o.names = map[security.ResourceType]*[]string{
		security.Topic:           flags.StringArrayP("topic", "t", nil, "topic name, or '*' for all; may be repeated"),
		security.Group:           flags.StringArrayP("group", "g", nil, "group id, or '*' for all; may be repeated"),
		security.TransactionalID: flags.StringArray("transactional-id", nil, "transactional id; may be repeated"),
		security.DelegationToken: flags.StringArray("delegation-token", nil, "delegation token id; may be repeated"),
		security.User:            flags.StringArray("user-principal", nil, "token owner, such as User:ann"),
	}
	flags.BoolVar(&o.cluster, "cluster", false, "the cluster")
}

func (o *aclOptions) addOperationFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&o.operations, "operation", nil, "operations: "+strings.Join(operationNames(), ", "))
	flags.BoolVar(&o.producer, "producer", false,
		"write, describe and create on --topic; write and describe on --transactional-id")
	flags.BoolVar(&o.consumer, "consumer", false, "read and describe on --topic; read on --group")
	command.CompleteFlag(cmd, "operation", operationNames()...)
}

func (o *aclOptions) addPrincipalFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVar(&o.allow, "allow-principal", nil, "principal to allow, such as User:ann; may be repeated")
	flags.StringArrayVar(&o.deny, "deny-principal", nil, "principal to deny; may be repeated")
	flags.StringSliceVar(&o.allowHosts, "allow-host", nil, "IP addresses or CIDR ranges of --allow-principal")
	flags.StringSliceVar(&o.denyHosts, "deny-host", nil, "IP addresses or CIDR ranges of --deny-principal")
}

func operationNames() (names []string) {
	for op := security.All; op <= security.TwoPhaseCommit; op++ {
		names = append(names, access.ACLFlagValue(op))
	}
	return names
}

// parseOperation also accepts Kafka's spellings, such as ClusterAction and CLUSTER_ACTION.
func parseOperation(text string) (security.Operation, error) {
	letters := strings.NewReplacer("-", "", "_", "")
	for op := security.All; op <= security.TwoPhaseCommit; op++ {
		if strings.EqualFold(letters.Replace(text), letters.Replace(op.String())) {
			return op, nil
		}
	}
	return 0, command.Usagef("--operation %s: use %s", text, strings.Join(operationNames(), ", "))
}

func (o *aclOptions) resources() (resources []security.Resource) {
	for kind := security.Topic; kind <= security.User; kind++ {
		if names := o.names[kind]; names != nil {
			for _, name := range *names {
				resources = append(resources, security.Resource{Type: kind, Name: name})
			}
		} else if o.cluster {
			resources = append(resources, security.TheCluster)
		}
	}
	return resources
}

// accesses applies each --operation to the resources whose type has it, and expands --producer and --consumer.
func (o *aclOptions) accesses() (all []access.Access, err error) {
	has := func(kind security.ResourceType) bool { return len(*o.names[kind]) > 0 }
	switch {
	case len(o.resources()) == 0:
		return nil, command.Usagef("no resource: give --topic, --group, --transactional-id or --cluster")
	case len(o.operations) == 0 && !o.producer && !o.consumer:
		return nil, command.Usagef("no operation: give --operation, --producer or --consumer")
	case o.producer && !has(security.Topic):
		return nil, command.Usagef("--producer requires --topic")
	case o.consumer && !(has(security.Topic) && has(security.Group)):
		return nil, command.Usagef("--consumer requires --topic and --group")
	}
	wanted := map[security.ResourceType][]security.Operation{}
	addRole := func(role access.Role) {
		for kind, operations := range role {
			wanted[kind] = append(wanted[kind], operations...)
		}
	}
	if o.producer {
		addRole(access.ProducerRole)
	}
	if o.consumer {
		addRole(access.ConsumerRole)
	}
	for _, text := range o.operations {
		op, err := parseOperation(text)
		if err != nil {
			return nil, err
		}
		applies := false
		for _, r := range o.resources() {
			if op == security.All || slices.Contains(r.Type.Operations(), op) {
				wanted[r.Type], applies = append(wanted[r.Type], op), true
			}
		}
		if !applies {
			return nil, command.Usagef("--operation %s does not apply to --%s", text,
				access.ACLResourceFlags[o.resources()[0].Type])
		}
	}
	for _, r := range o.resources() {
		if len(wanted[r.Type]) == 0 || r.Name == "" {
			return nil, command.Usagef("--%s %q: the name is empty, or none of the operations applies to it",
				access.ACLResourceFlags[r.Type], r.Name)
		}
		for _, op := range slices.Compact(slices.Sorted(slices.Values(wanted[r.Type]))) {
			all = append(all, access.Access{Operation: op, Resource: r})
		}
	}
	return all, nil
}

// patternType parses --resource-pattern-type, which must be one of allowed.
func (o *aclOptions) patternType(allowed ...string) (kmsg.ACLResourcePatternType, error) {
	if !slices.Contains(allowed, strings.ToLower(o.pattern)) {
		return 0, command.Usagef("--resource-pattern-type %s: use %s", o.pattern, strings.Join(allowed, ", "))
	}
	return kmsg.ParseACLResourcePatternType(o.pattern)
}

func checkPrincipals(principals ...string) error {
	for _, p := range principals {
		if err := access.CheckPrincipal(p); err != nil {
			return command.Usagef("%v", err)
		}
	}
	return nil
}

// A subject is the principal, host and permission of an ACL.
type subject struct {
	principal, host string
	permission      int8
}

// subjects combines each principal with each of its hosts, or with defaultHost.
func (o *aclOptions) subjects(defaultHost string) (all []subject, err error) {
	if (len(o.allowHosts) > 0 && len(o.allow) == 0) || (len(o.denyHosts) > 0 && len(o.deny) == 0) {
		return nil, command.Usagef("--allow-host requires --allow-principal, and --deny-host requires --deny-principal")
	}
	add := func(principals, hosts []string, permission int8) {
		if len(hosts) == 0 {
			hosts = []string{defaultHost}
		}
		for _, principal := range principals {
			for _, host := range hosts {
				all = append(all, subject{principal, host, permission})
			}
		}
	}
	add(o.allow, o.allowHosts, metadata.ACLAllow)
	add(o.deny, o.denyHosts, metadata.ACLDeny)
	return all, checkPrincipals(slices.Concat(o.allow, o.deny)...)
}

// entries returns the ACLs that the flags describe. It rejects those that a server accepts but that can never match.
func (o *aclOptions) entries() ([]acl.Entry, error) {
	pattern, err := o.patternType("literal", "prefixed")
	accesses, accessErr := o.accesses()
	subjects, subjectErr := o.subjects(metadata.ACLWildcard)
	if err = cmp.Or(err, subjectErr, accessErr); err != nil {
		return nil, err
	}
	if len(subjects) == 0 {
		return nil, command.Usagef("no principal: give --allow-principal or --deny-principal")
	}
	var entries []acl.Entry
	for _, s := range subjects {
		common := acl.Entry{Principal: s.principal, Host: s.host, PermissionType: s.permission, PatternType: int8(pattern)}
		ofSubject, err := access.NewACLs(common, accesses)
		if err != nil {
			return nil, command.Usagef("%v", err)
		}
		entries = append(entries, ofSubject...)
	}
	return access.SortACLs(entries), nil
}

// filters returns the filters that the flags describe. An omitted flag matches everything.
func (o *aclOptions) filters() ([]access.ACLFilter, error) {
	pattern, err := o.patternType("literal", "prefixed", "any", "match")
	subjects, subjectErr := o.subjects("")
	if err = cmp.Or(err, subjectErr, checkPrincipals(o.principals...)); err != nil {
		return nil, err
	}
	const anything = 1 // in every enum of a filter
	for _, principal := range o.principals {
		subjects = append(subjects, subject{principal: principal, permission: anything})
	}
	if len(subjects) == 0 {
		subjects = []subject{{permission: anything}}
	}
	var accesses []access.Access
	if len(o.operations) > 0 || o.producer || o.consumer {
		if accesses, err = o.accesses(); err != nil {
			return nil, err
		}
	} else if len(o.resources()) == 0 {
		accesses = []access.Access{{Operation: anything, Resource: security.Resource{Type: anything}}}
	} else {
		for _, r := range o.resources() {
			accesses = append(accesses, access.Access{Operation: anything, Resource: r})
		}
	}
	var filters []access.ACLFilter
	for _, s := range subjects {
		for _, a := range accesses {
			f := access.ACLFilter{
				ResourceType: kmsg.ACLResourceType(a.Resource.Type), ResourceName: &a.Resource.Name,
				ResourcePatternType: pattern, Operation: kmsg.ACLOperation(a.Operation),
				PermissionType: kmsg.ACLPermissionType(s.permission),
			}
			if s.principal != "" {
				f.Principal = &s.principal
			}
			if s.host != "" {
				f.Host = &s.host
			}
			switch {
			case a.Resource.Type == anything:
				f.ResourceName = nil
			case a.Resource == security.TheCluster && pattern == kmsg.ACLResourcePatternTypePrefixed:
				f.ResourcePatternType = kmsg.ACLResourcePatternTypeLiteral // as in entries
			}
			filters = append(filters, f)
		}
	}
	return filters, nil
}

package access

import "testing"

func TestGrantCommandAllowsExactlyTheDeniedOperation(t *testing.T) {
	const prefix = "stele acl add --allow-principal "
	for _, c := range []struct{ principal, operation, resourceType, name, want string }{
		{"User:ann", "READ", "GROUP", "billing", prefix + "User:ann --operation read --group billing"},
		{"User:ann", "CLUSTER_ACTION", "CLUSTER", "kafka-cluster", prefix + "User:ann --operation cluster-action --cluster"},
		{
			"User:CN=ann, O=shop", "WRITE", "TRANSACTIONAL_ID", "it's; $x",
			prefix + `'User:CN=ann, O=shop' --operation write --transactional-id 'it'\''s; $x'`,
		},
		{"User:ann", "READ", "GROUP", "*", ""},
		{"User:ann", "READ", "UNKNOWN", "x", ""},
	} {
		if got := GrantCommand(c.principal, c.operation, c.resourceType, c.name); got != c.want {
			t.Errorf("%s on %s %q: got %q, want %q", c.operation, c.resourceType, c.name, got, c.want)
		}
	}
}

package extension

import (
	"bytes"
	"slices"
)

// Access says who may log in to a cluster, and what each may do. A standby's link copies it. All lists are sorted.
type Access struct {
	Credentials []StoredCredential `json:"credentials,omitempty"`
	// Revoked is in the order of revocation.
	Revoked []RevokedPassword `json:"revoked,omitempty"`
	ACLs    []MirrorACL       `json:"acls,omitempty"`
	Quotas  []Quota           `json:"quotas,omitempty"`
	// Applications has the stored value of each application, by name.
	Applications map[string]string `json:"applications,omitempty"`
}

// Quota is one limit of a client quota (KIP-546).
type Quota struct {
	// Entity has a name for each type, such as "user". An empty name stands for the default of its type.
	Entity map[string]string `json:"entity"`
	Key    string            `json:"key"`
	Value  float64           `json:"value"`
}

// RevokedPassword identifies a SCRAM password that was deleted or replaced, so that `stele apply` never sets it again (P22). It is
// also a schema of package schema.
type RevokedPassword struct {
	User       string `json:"user"`
	Mechanism  int8   `json:"mechanism"`
	Iterations int32  `json:"iterations"`
	Salt       []byte `json:"salt"`
	// KeyStart has the first RevokedKeyBytes of the StoredKey (RFC 5802).
	KeyStart []byte `json:"keyStart"`
}

// RevokedKeyBytes is enough to recognize a password.
const RevokedKeyBytes = 8

// Equal reports whether two entries describe the same credential.
func (p RevokedPassword) Equal(other RevokedPassword) bool {
	return p.User == other.User && bytes.Equal(p.KeyStart, other.KeyStart)
}

// Without returns a copy that lacks the passwords and ACLs of some principals, such as "User:admin".
func (a Access) Without(principals []string) Access {
	a.Credentials = slices.DeleteFunc(slices.Clone(a.Credentials), func(c StoredCredential) bool {
		return slices.Contains(principals, "User:"+c.User)
	})
	a.Revoked = slices.DeleteFunc(slices.Clone(a.Revoked), func(p RevokedPassword) bool {
		return slices.Contains(principals, "User:"+p.User)
	})
	a.ACLs = slices.DeleteFunc(slices.Clone(a.ACLs), func(acl MirrorACL) bool { return slices.Contains(principals, acl.Principal) })
	return a
}

// Package security defines principals and the [Authorizer] interface that API handlers call. Operation and resource
// numbers match Kafka's ACL encoding. The package has no mutable state.
package security

// Principal is a client's identity, such as "User:alice".
type Principal struct {
	Type string
	Name string
}

// Anonymous is the principal of every connection on a PLAINTEXT listener.
var Anonymous = Principal{Type: "User", Name: "ANONYMOUS"}

func (p Principal) String() string { return p.Type + ":" + p.Name }

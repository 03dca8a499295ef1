// Package schemaregistry connects the schema registry to a node. It is separate from package node so that a program links the
// registry's parsers only if it passes New as node.Options.Registry.
package schemaregistry

import (
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/node"
)

// New returns the registry of a broker.
func New(o node.RegistryOptions) node.Registry {
	return registry.New(registry.Options{Log: o.Log, Authorizer: o.Authorizer, Now: o.Now, Logger: o.Logger, Ledger: o.Ledger})
}

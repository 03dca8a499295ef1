// Package webconsole connects the web console to a node. It is separate from package node so that a program links the
// console only if it passes New as node.Options.Console.
package webconsole

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/console"
	"github.com/stelelog/stele/internal/node"
)

// New returns the console that the node's console.* settings describe. It fails if one of them is invalid.
func New(o node.ConsoleOptions) (node.Console, error) {
	c := o.Config
	registry, err := payload.NewRegistry(payload.RegistryOptions{
		URLs: c.List(config.ConsoleSchemaRegistryURL), UserInfo: c.String(config.ConsoleSchemaRegistryUserInfo),
		Dial: o.Dial, InBroker: true,
	})
	if err != nil {
		return nil, fmt.Errorf("console.schema.registry.url: %w", err)
	}
	prefix := strings.TrimSuffix(c.String(config.ConsolePathPrefix), "/")
	if !regexp.MustCompile(`^(/\w[\w.-]*)*$`).MatchString(prefix) {
		return nil, fmt.Errorf("console.path.prefix: %q is not a path of letters, digits, '.', '_' and '-', such as /stele", prefix)
	}
	return console.New(console.Options{
		Node: int32(c.Int(config.NodeID)),
		Cluster: func() (console.Cluster, error) {
			cluster, err := o.Cluster()
			return console.Cluster(cluster), err
		},
		Registry: registry, Hosts: c.List(config.ConsoleHosts), Logger: o.Logger,
		RemoteAnonymous: c.Bool(config.ConsoleRemoteAnonymousEnable),
		RemotePlaintext: c.Bool(config.ConsoleRemotePlaintextEnable),
		ReadOnly:        c.Bool(config.ConsoleReadOnly),
		PathPrefix:      prefix,
	}), nil
}

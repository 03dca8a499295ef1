//go:build interop

package production

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness/production"
)

func TestSchemasAreRegisteredAndUsedWhileNodesAreKilled(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.AllowMessages("broker-down")
		c.ExpectDrift("delete topic payments")
		c.Follow("schema-registry.md", "Register a schema")
		c.Follow("schema-registry.md", "Change a schema")
		c.Follow("schema-registry.md", "Reject records without a schema")
		c.Sh("stele consume payments --from earliest --stop-at-end", `{"cents":1200}`)
		c.Await("echo text | stele produce payments", "INVALID_RECORD")

		c.Declare(production.Declarations{
			Topics: "avro: {partitions: 1}\nprotobuf: {partitions: 1}\njson: {partitions: 1}", Applications: "typed: {reads: [avro, protobuf, json], writes: [avro, protobuf, json]}",
		})
		_, python := applications.Install(c)
		stop := c.Background("typed", fmt.Sprintf("%s %s production/clients/typed", python, inTests(c, "compat/interop/python/evolving.py")))
		for _, host := range []string{"node1", "node2", "node3"} {
			c.Await("tail -n 1 typed.log", "read back")
			c.Kill(host)
			c.Sh(": > typed.log")
			c.Await("tail -n 1 typed.log", "read back")
			c.Start(host)
			c.AwaitSync(production.East)
		}
		stop()
	})
}

//go:build interop

package production

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness/production"
)

// evolvingClients installs the clients of the schema registry, and returns the command of each by its application's name. Each
// command keeps registering versions in the topics NAME-avro, NAME-protobuf and NAME-json, and ends at the first error.
func evolvingClients(t *testing.T) map[string]string {
	install := func(script string) (dir string) {
		cmd := exec.Command(inTests(t, script))
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v", script, err)
		}
		return strings.TrimSpace(string(out))
	}
	clients, node := install("compat/interop/registry/clients/install.sh"), install("compat/interop/node/resolve.sh")
	_, python := applications.Install(t)
	return map[string]string{
		"python":    python + " " + inTests(t, "compat/interop/registry/clients/evolving.py") + " production/clients/python",
		"confluent": clients + "/evolving production/clients/confluent confluent",
		"franz":     clients + "/evolving production/clients/franz franz",
		"node": fmt.Sprintf("NODE_PATH=%s/node_modules:%s/node_modules node %s production/clients/node",
			clients, node, inTests(t, "compat/interop/registry/clients/evolving.cjs")),
	}
}

func TestSchemasAreRegisteredAndUsedWhileNodesAreKilled(t *testing.T) {
	clients, formats := evolvingClients(t), []string{"avro", "protobuf", "json"}
	run(t, production.Options{}, func(c *production.Cluster) {
		c.AllowMessages("broker-down")
		c.ExpectDrift("delete topic payments")
		c.Follow("schema-registry.md", "Register a schema")
		c.Follow("schema-registry.md", "Change a schema")
		c.Follow("schema-registry.md", "Reject records without a schema")
		c.Sh("stele consume payments --from earliest --stop-at-end", `{"cents":1200}`)
		c.AllowMessages("requests-failing") // about the following record
		c.Await("echo text | stele produce payments", "INVALID_RECORD")

		var declared production.Declarations
		for name := range clients {
			for _, format := range formats {
				declared.Topics += fmt.Sprintf("%s-%s: {partitions: 1, settings: {schema.id.validation: value}}\n", name, format)
			}
			declared.Applications += fmt.Sprintf("%s: {reads: [%[1]s-*], writes: [%[1]s-*]}\n", name)
		}
		c.Declare(declared)
		c.Sh("stele schema import https://node1:8081 --source-config production/clients/python/schema-registry.properties --dry-run")
		var stops []func()
		for name, command := range clients {
			stops = append(stops, c.Background(name, command+"; echo the client has ended"))
		}
		// The first of two rounds may have begun before the call.
		awaitWholeRound := func() {
			rounds := map[string]int{}
			for name := range clients {
				output, _ := os.ReadFile(c.Path(name + ".log")) // absent before the client has started
				rounds[name] = strings.Count(string(output), "read back")
			}
			for name := range clients {
				c.Await(fmt.Sprintf(`grep -q -e 'version %d was' -e 'has ended' %s.log && echo found`, rounds[name]+2, name), "found")
				c.Sh("! grep 'has ended' " + name + ".log")
			}
		}
		for _, host := range []string{"node1", "node2", "node3"} {
			awaitWholeRound()
			c.Kill(host)
			awaitWholeRound()
			c.Start(host)
			c.AwaitSync(production.East)
		}
		awaitWholeRound()
		for _, stop := range stops {
			stop()
		}
		for name := range clients {
			for _, format := range formats {
				// The clients alternate between an ID before the data and a GUID in a header.
				c.Sh(fmt.Sprintf(`stele consume %s-%s --from earliest --count 4 | grep -c '^{"total":'`, name, format), "4")
			}
		}
	})
}

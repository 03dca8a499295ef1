//go:build interop

package interop

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// stops has the scenarios in which the application stops, with a part of its error on each broker. Every other scenario must
// succeed on both. A scenario that stops only on Stele must be listed in docs/reference/differences.md.
var stops = map[string]map[string]string{
	"abortAfterAnOperatorEndedTheTransaction": {"kafka": "ProducerFenced", "stele": "ProducerFenced"},
	"commitAfterATimeout":                     {"kafka": "error state", "stele": "fenced"},
	"collidingTopicsInOneRequest":             {"stele": "collides"},
	"groupDeletedAfterItsLastOffset":          {"stele": "GroupIdNotFound"},
	"groupDeletedUnderARunningMember":         {"kafka": "GroupIdNotFound"},
	"staticMemberRestartsWithAnotherTopic":    {"kafka": "want the record first"},
	"streamsTopologyChanges":                  {"kafka": "InvalidRequest"},
}

// Three programs run small applications that each meet a deliberate difference from Kafka. For each scenario, a program prints
// the name, a tab, and "ok" or the error that stopped the application.
func TestApplicationsGoOnWhereSteleDiffersFromKafka(t *testing.T) {
	classPath := must(reference.Programs(t.Context(), "apps/streams/pom.xml", t.TempDir(), "java/Differences.java"))
	for _, broker := range []string{"stele", "kafka"} {
		t.Run(broker, func(t *testing.T) {
			bootstrap := startThreeRacks(t, broker == "kafka")
			t.Run("python", func(t *testing.T) {
				runScenarios(t, broker, must(pythonEnv())+"/bin/python", "-B", "python/differences.py", bootstrap)
			})
			t.Run("kafkajs", func(t *testing.T) {
				modules := must(nodeModules())
				runScenarios(t, broker, modules+"/node_modules/node-here/bin/node", "node/differences.mjs", modules, bootstrap)
			})
			t.Run("java", func(t *testing.T) {
				runScenarios(t, broker, must(reference.Script()), "java", "-cp", classPath, "Differences", bootstrap, t.TempDir())
			})
		})
	}
}

func runScenarios(t *testing.T, broker, program string, args ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = clientLog("differences-on-" + broker)
	out, err := cmd.Output()
	if err != nil || len(out) == 0 {
		t.Errorf("want a result for every scenario, but the program ended with the error %v", err)
	}
	for line := range strings.Lines(string(out)) {
		name, result, _ := strings.Cut(strings.TrimSpace(line), "\t")
		t.Run(name, func(t *testing.T) {
			want, mustStop := stops[name][broker]
			if mustStop && !strings.Contains(result, want) {
				t.Errorf("want the application to stop with %q, got: %s", want, result)
			}
			if !mustStop && result != "ok" {
				t.Errorf("want the application to go on, got: %s", result)
			}
		})
	}
}

// startThreeRacks starts a node in each of rack-1, rack-2 and rack-3, with all features, and returns their addresses.
func startThreeRacks(t *testing.T, kafka bool) (bootstrap string) {
	settings := []string{
		"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
		"auto.create.topics.enable=false", "group.initial.rebalance.delay.ms=0", "min.insync.replicas=1",
		"offsets.topic.num.partitions=1", "share.coordinator.state.topic.num.partitions=1",
		"transaction.state.log.num.partitions=1", "transaction.state.log.min.isr=1",
		"transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
	}
	rack := func(i int) string { return fmt.Sprintf("broker.rack=rack-%d", i+1) }
	var nodes []target
	if kafka {
		for i := range 3 {
			nodes = append(nodes, must(reference.Reserve(filepath.Join(scratch, fmt.Sprintf("kafka-%d-of-%s", i+1, fileName(t))))))
		}
	} else {
		for i, node := range newSteleCluster(t, append(settings, "cluster.id="+sameClusterID)...) {
			node.set(rack(i))
			nodes = append(nodes, node)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	err := harness.Each(nodes, func(i int, node target) error {
		t.Cleanup(node.Kill)
		if unformatted, isKafka := node.(*reference.Node); isKafka {
			own := []string{fmt.Sprintf("node.id=%d", i+1), rack(i), votersOf(nodes)}
			if err := unformatted.Format(ctx, sameClusterID, append(own, settings...)...); err != nil {
				return err
			}
		}
		return node.Start(ctx)
	})
	if err != nil {
		t.Fatal(err)
	}
	return newStage(t, nodes...).bootstrap
}

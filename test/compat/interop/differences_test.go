//go:build interop

package interop

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// stops has the scenarios in which the application stops or gets a wrong result, with a part of its error on each broker.
// Every other scenario must succeed on both. A scenario that stops only on Stele must be listed in
// docs/reference/differences.md.
var stops = map[string]map[string]string{
	"abortAfterAnOperatorEndedTheTransaction": {"kafka": "ProducerFenced", "stele": "ProducerFenced"},
	"commitAfterATimeout":                     {"kafka": "error state", "stele": "fenced"},
	"groupDeletedAfterItsLastOffset":          {"stele": "GroupIdNotFound"},
	"groupDeletedUnderARunningMember":         {"kafka": "GroupIdNotFound"},
	"staticMemberRestartsWithAnotherTopic":    {"kafka": "want the record first"},
	"streamsTopologyChanges":                  {"kafka": "InvalidRequest"},

	// With faults.
	"endOffsetAtASoleSurvivor":                        {"stele": "Failed to get offsets"},
	"replicaMissesATombstone":                         {"kafka": "want no deleted record"},
	"shareDeadLetterQueueIsDown":                      {"stele": "after the rejected records"},
	"shareLeaderChangesBeforeTheFirstAcknowledgement": {"kafka": "the record that was waiting"},
	"shareOffsetsReusedByAnUncleanLeader":             {"kafka": "the record at the reused offset"},
	"transactionStateLosesRecords":                    {"kafka": "want a commit after restarts"},

	// On a single node.
	"certificateFromACAForServers":                     {"stele": "login failed"},
	"certificateFromAnExpiredRoot":                     {"stele": "login failed"},
	"certificateWithALongSalt":                         {"stele": "login failed"},
	"certificateWithAnUnderscore":                      {"stele": "login failed"},
	"certificateWithSHA1":                              {"stele": "login failed"},
	"credentialDeletedUnderAProducer":                  {"stele": "want the connection to stay usable"},
	"deadLetterQueueNamedWithoutWrite":                 {"stele": "needs WRITE"},
	"emptyBatchesWithAnOldFetch":                       {"kafka": "reading failed"},
	"largestTimestampInTheRemoteLog":                   {"kafka": "the offset of the remote record"},
	"limitOfATransactionPattern":                       {"stele": "InvalidRegularExpression"},
	"limitOfGroups":                                    {"stele": "GroupMaxSizeReached"},
	"limitOfJoinProtocols":                             {"stele": "INCONSISTENT_GROUP_PROTOCOL"},
	"limitOfPartitionsInARequest":                      {"stele": "after 2 attempt"},
	"limitOfProducerIds":                               {"stele": "want room for 40 producers"},
	"limitOfTopics":                                    {"stele": "PolicyViolation"},
	"limitOfTransactionalIds":                          {"stele": "configured policy"},
	"producingToADeletedTopicWithoutCreate":            {"kafka": "TopicAuthorization", "stele": "not present in metadata"},
	"producingToAnInternalTopic":                       {"stele": "TopicAuthorization"},
	"quotaKeyNamedTwice":                               {"kafka": "InvalidRequest", "stele": "InvalidRequest"},
	"quotaOfAnAbbreviatedAddress":                      {"stele": "InvalidRequest"},
	"remoteStoreIsDownForAnEmptyLeader":                {"stele": "want a write without the store"},
	"removedSegment":                                   {"stele": "corrupt message"},
	"removedTransactionIndex":                          {"kafka": "want no aborted record"},
	"settingThatIsReadOnlyOnKafka":                     {"kafka": "Cannot update"},
	"settingThatIsReadOnlyOnStele":                     {"stele": "Cannot update"},
	"shareOffsetOfAnUnknownPartition":                  {"kafka": "Timeout"},
	"storedBatchIsCorrupt":                             {"kafka": "seek past the record", "stele": "seek past the record"},
	"streamsAssignmentLost":                            {"kafka": "want the record first"},
	"streamsStaticMemberRestartsAfterAShutdownRequest": {"kafka": "want the record second"},
	"tokenExpiredByASuperUser":                         {"kafka": "OwnerMismatch"},
	"tokenOfADeletedUser":                              {"stele": "SaslAuthentication"},
	"unknownScramUser":                                 {"kafka": "SaslAuthentication", "stele": "SaslAuthentication"},
}

// Three programs run small applications that each meet a deliberate difference from Kafka. For each scenario, a program prints
// the name, a tab, and "ok" or the error that stopped the application.
func TestApplicationsGoOnWhereSteleDiffersFromKafka(t *testing.T) {
	onBothBrokers(t, func(t *testing.T, broker string) {
		s := startThreeRacks(t, broker == "kafka")
		s.run("python", 0, func(s *stage) {
			s.runScenarios(broker, must(pythonEnv())+"/bin/python", "-B", "python/differences.py", s.bootstrap)
		})
		s.run("kafkajs", 0, func(s *stage) {
			modules := must(nodeModules())
			s.runScenarios(broker, "node", "node/differences.mjs", modules, s.bootstrap)
		})
		s.run("coordinator-returns", 0, func(s *stage) { s.commitAfterTheCoordinatorsReturn(broker) })
		s.run("java", 0, func(s *stage) { s.runJavaScenarios(broker, "Differences", s.bootstrap, s.t.TempDir()) })
	})
}

// The applications of java/Faults.java share one schedule of hangs, unclean elections and crashes.
func TestApplicationsGoOnThroughFaultsThatSteleHandlesDifferently(t *testing.T) {
	onBothBrokers(t, func(t *testing.T, broker string) {
		s := startThreeRacks(t, broker == "kafka", "offsets.topic.num.partitions=2", "transaction.state.log.num.partitions=2",
			"log.cleaner.backoff.ms=200", "log.cleaner.dedupe.buffer.size=8000000", "auto.leader.rebalance.enable=false",
			"share.coordinator.state.topic.min.isr=1", "controller.socket.timeout.ms=6000")
		s.runJavaScenarios(broker, "Faults", s.nodes[2].Addr(), t.TempDir())
	})
}

func onBothBrokers(t *testing.T, test func(t *testing.T, broker string)) {
	for _, broker := range []string{"stele", "kafka"} {
		t.Run(broker, func(t *testing.T) {
			t.Parallel()
			test(t, broker)
		})
	}
}

var scenarioClasses = sync.OnceValues(func() (string, error) {
	return reference.Programs(context.Background(), "apps/streams/pom.xml", filepath.Join(scratch, "scenarios"),
		"java/Differences.java", "java/Faults.java", "java/Rejections.java")
})

func (s *stage) runJavaScenarios(broker string, classAndArgs ...string) {
	args := append([]string{"java", "-cp", must(scenarioClasses())}, classAndArgs...)
	s.runScenarios(broker, must(reference.Script()), args...)
}

// runScenarios checks the results of a program. A line that starts with "!" is not a result, but a command for carryOut.
func (s *stage) runScenarios(broker, program string, args ...string) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 8*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = clientLog("clients-of-" + fileName(s.t))
	input, output := must(cmd.StdinPipe()), must(cmd.StdoutPipe())
	s.must(cmd.Start())
	scenarios := 0
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if command, isCommand := strings.CutPrefix(lines.Text(), "!"); isCommand {
			s.carryOut(command)
			must(fmt.Fprintln(input))
			continue
		}
		name, result, _ := strings.Cut(lines.Text(), "\t")
		s.checkResult(broker, name, result)
		scenarios++
	}
	if err := cmd.Wait(); err != nil || scenarios == 0 {
		s.t.Errorf("want a result for every scenario, but the program ended with the error %v", err)
	}
}

func (s *stage) checkResult(broker, scenario, result string) {
	s.t.Run(scenario, func(t *testing.T) {
		want, mustStop := stops[scenario][broker]
		if mustStop && !strings.Contains(result, want) {
			t.Errorf("want the application to stop with %q, got: %s", want, result)
		}
		if !mustStop && result != "ok" {
			t.Errorf("want the application to go on, got: %s", result)
		}
	})
}

func resultOf(err error) string {
	if err != nil {
		return err.Error()
	}
	return "ok"
}

// carryOut applies a command, such as "pause 1 2", to the nodes with those IDs.
func (s *stage) carryOut(command string) {
	s.t.Log(time.Now().Format(time.TimeOnly), command)
	words := strings.Fields(command)
	var ids []int32
	for _, word := range words[1:] {
		ids = append(ids, int32(must(strconv.ParseInt(word, 10, 32))))
	}
	ctx := s.timeoutContext()
	s.must(harness.Each(ids, func(_ int, id int32) error {
		node := s.nodes[id-1]
		switch words[0] {
		case "pause":
			return syscall.Kill(node.Pid(), syscall.SIGSTOP)
		case "resume":
			return syscall.Kill(node.Pid(), syscall.SIGCONT)
		case "kill":
			node.Kill()
			return nil
		case "stop":
			return node.Stop()
		case "start":
			return node.Start(ctx)
		case "await":
			return harness.PollWithPause(ctx, 200*time.Millisecond, func() error { return s.seesOnly(ctx, id, ids) })
		}
		return fmt.Errorf("unknown command %q", command)
	}))
}

// seesOnly checks that a node knows only the live brokers, and has them in the ISR of each partition that has a leader.
func (s *stage) seesOnly(ctx context.Context, id int32, live []int32) error {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, s.client.SeedBrokers()[id-1])
	if err != nil {
		return err
	}
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			isWrong := func(replica int32) bool { return slices.Contains(p.ISR, replica) != slices.Contains(live, replica) }
			if p.Leader >= 0 && slices.ContainsFunc(p.Replicas, isWrong) {
				return fmt.Errorf("want the replicas on %v in sync, but node %d has %s as %+v", live, id, *topic.Topic, p)
			}
		}
	}
	return unless(len(resp.Brokers) == len(live), resp.Brokers)
}

// startThreeRacks starts a node in each of rack-1, rack-2 and rack-3, with all features.
func startThreeRacks(t *testing.T, kafka bool, overrides ...string) *stage {
	settings := []string{
		"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
		"auto.create.topics.enable=false", "group.initial.rebalance.delay.ms=0", "min.insync.replicas=1",
		"offsets.topic.num.partitions=1", "share.coordinator.state.topic.num.partitions=1",
		"transaction.state.log.num.partitions=1", "transaction.state.log.min.isr=1",
		"transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
	}
	settings = append(settings, overrides...)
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
	return newStage(t, nodes...)
}

package settings

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/virtual"
)

// All connections have the principal User:ANONYMOUS. Node N connects from 10.0.0.N, and clients from 10.0.0.0.
const (
	withAuthorizer = "authorizer.class.name=" + config.StandardAuthorizer
	allowEveryone  = "allow.everyone.if.no.acl.found=true"
)

var authorizerProbes = []probe{
	{withAuthorizer, allowEveryone, 1, func(c *cluster) bool {
		_ = c.do(denyRequest(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationWrite, "*")) // may be disabled
		advance(0.3)
		return errors.Is(c.produce(message{}), kerr.TopicAuthorizationFailed)
	}},
	{"super.users=User:a,b;User:ANONYMOUS", withAuthorizer, 0, starts},
	{allowEveryone, withAuthorizer, 0, starts},
}

func denyRequest(kind kmsg.ACLResourceType, name string, op kmsg.ACLOperation, host string) *kmsg.CreateACLsRequest {
	return &kmsg.CreateACLsRequest{Version: 3, Creations: []kmsg.CreateACLsRequestCreation{{
		ResourceType: kind, ResourceName: name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal: "User:*", Host: host, Operation: op, PermissionType: kmsg.ACLPermissionTypeDeny,
	}}}
}

// denyClusterAction allows everything on the cluster, except CLUSTER_ACTION from one host.
func (c *cluster) denyClusterAction(host string) {
	req := denyRequest(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationClusterAction, host)
	all := req.Creations[0]
	all.Host, all.Operation, all.PermissionType = "*", kmsg.ACLOperationAll, kmsg.ACLPermissionTypeAllow
	req.Creations = append(req.Creations, all)
	c.Must(c.do(req))
}

func (c *cluster) removeDenyACLs() {
	c.Must(c.do(&kmsg.DeleteACLsRequest{Version: 3, Filters: []kmsg.DeleteACLsRequestFilter{{
		ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeDeny,
	}}}))
}

func TestBrokerWithoutClusterActionLogsAdviceAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, withAuthorizer, allowEveryone, "ledger.topic.enable=true")
		c.Must(c.startWithTopic(2))
		c.autoCreate("__stele_events")
		c.denyClusterAction("10.0.0.2")
		advance(5)
		for _, api := range []string{"Fetch peer=n1:9093", "Fetch peer=1", "BrokerHeartbeat"} {
			if n := c.count(`ERROR.*denied this broker's request" api=` + api + ".*stele acl add"); n < 1 || n > 2 {
				t.Errorf("%s: %d log lines with advice", api, n)
			}
		}
		if c.count(`access denied" principal=User:ANONYMOUS host=10.0.0.2 operation=CLUSTER_ACTION`) == 0 {
			t.Error("the other node does not log the principal")
		}
		advance(30)
		if isr := c.partitions("t")[0].ISR; len(isr) != 1 {
			t.Errorf("ISR %v while broker 2 is denied", isr)
		}
		c.removeDenyACLs()
		advance(30)
		if isr := c.partitions("t")[0].ISR; len(isr) != 2 {
			t.Errorf("ISR %v after broker 2 is allowed again", isr)
		}
	})
}

func TestBrokerWithoutClusterActionFailsToStartWithAdvice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, withAuthorizer, allowEveryone, "initial.broker.registration.timeout.ms=5000")
		c.Must(c.Start(1))
		c.denyClusterAction("10.0.0.2")
		if err := c.Start(2); err == nil || !strings.Contains(err.Error(), "lacks CLUSTER_ACTION") {
			t.Errorf("got %v", err)
		}
	})
}

// A node must enforce a DENY from its first response, whether it reads the ACL from the log or from a snapshot.
func TestRestartedNodesEnforceStoredACLs(t *testing.T) {
	for _, snapshotBytes := range []int{1 << 20, 1} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, withAuthorizer, allowEveryone, "metadata.max.retention.bytes=0",
				fmt.Sprint("metadata.log.max.record.bytes.between.snapshots=", snapshotBytes))
			c.Must(c.startWithTopic(1))
			c.Must(c.do(denyRequest(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationAll, "10.0.0.0")))
			advance(5)
			c.Kill(1)
			c.Must(errors.Join(c.Start(1), c.Start(2)))
			req := &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
				{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"},
			}}
			for _, addr := range []string{"n2:9092", "n1:9092", "n1:9093"} {
				if _, err := c.send(addr, req, time.Second); !errors.Is(err, kerr.TopicAuthorizationFailed) {
					t.Errorf("%s: %v", addr, err)
				}
			}
		})
	}
}

func TestBrokerRecordsDenialsOfAControllerOnlyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, withAuthorizer, allowEveryone, "1:process.roles=controller",
			"1:listeners=CONTROLLER://n1:9093")
		c.Must(errors.Join(c.Start(1), c.Start(2)))
		_, err := c.send(virtual.Address(2), denyRequest(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationAll, "*"),
			time.Minute)
		c.Must(err)
		advance(1)
		_, err = c.send(virtual.Address(2), alterRequest(kmsg.ConfigResourceTypeTopic, "t", "retention.ms=1"), time.Minute)
		if counts, _ := c.Node(2).Ledger().Counts(); !errors.Is(err, kerr.TopicAuthorizationFailed) ||
			counts[events.Denied] != 1 {
			t.Errorf("error %v, %d denials on the broker", err, counts[events.Denied])
		}
	})
}

// A controller that has not caught up may lack a DENY, so allow.everyone.if.no.acl.found must not apply.
func TestControllerWithoutACLsServesOnlySuperUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, withAuthorizer, allowEveryone,
			"2:process.roles=controller", "2:listeners=CONTROLLER://n2:9093",
			"2:controller.quorum.voters=", "2:controller.quorum.bootstrap.servers=n1:9093")
		_ = c.Start(2) // it runs, but never becomes ready without a quorum
		for req, want := range map[kmsg.Request]error{
			&kmsg.DescribeUserSCRAMCredentialsRequest{}: kerr.ClusterAuthorizationFailed,
			&kmsg.BrokerHeartbeatRequest{}:              kerr.NotController,
			fetchRequest(0):                             kerr.NotController,
		} {
			if _, err := c.send("n2:9093", req, time.Second); !errors.Is(err, want) {
				t.Errorf("%T: got %v, want %v", req, err, want)
			}
		}
	})
}

func TestControllersMustBeSuperUsers(t *testing.T) {
	for superUsers, want := range map[string]string{
		"":               "super.users is empty",
		"User:other":     "WARN.*add the principals of all controllers to super.users",
		"User:ANONYMOUS": "",
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, withAuthorizer, allowEveryone, "super.users="+superUsers,
				"controller.quorum.voters=1@n1:9093,2@n2:9093", "2:process.roles=controller",
				"2:listeners=CONTROLLER://n2:9093")
			var both errgroup.Group
			for id := 1; id <= 2; id++ {
				both.Go(func() error { return c.Start(id) })
				synctest.Wait()
			}
			err := both.Wait()
			c.record("%v", err)
			if (err == nil) != (want == "") || c.count(want) == 0 {
				t.Errorf("super.users=%s: error %v, want %q", superUsers, err, want)
			}
		})
	}
}

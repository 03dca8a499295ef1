package settings

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/test/harness/virtual"
)

// An invalid frame ends a connection at once, as a TCP reset does.
func TestChangeIsAuditedIfTheClientDisconnects(t *testing.T) {
	for _, addr := range []string{"n2:9092", "n1:9093"} {
		t.Run(addr, func(t *testing.T) {
			withCluster(t, "", 2, func(c *cluster) {
				c.Must(c.create("victim", []int32{2}))
				conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", addr)
				c.Must(err)
				defer conn.Close()
				var once sync.Once
				c.watchFiles(func(op vfs.Operation) {
					if strings.HasPrefix(op.Name, "/meta") && strings.HasSuffix(op.Name, ".log") {
						once.Do(func() { // before the commit
							_, _ = conn.Write([]byte{255, 255, 255, 255})
							advance(0.1)
						})
					}
				})
				_, err = conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("probe")).AppendRequest(nil,
					&kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"victim"}, TimeoutMillis: 30_000}, 1))
				c.Must(err)
				advance(1)
				if _, exists := c.Node(1).Image().Topic("victim"); exists {
					c.t.Fatal("the topic was not deleted")
				}
				if n := c.count("topic=victim.*client probe.*reason=topic-deleted"); n != 1 {
					c.t.Errorf("%d audit events", n)
				}
			})
		})
	}
}

// The leader deletes the records even if the request does not wait for the followers.
func TestDeleteRecordsIsAuditedIfItTimesOut(t *testing.T) {
	withCluster(t, "", 2, func(c *cluster) {
		c.write(3, sized(10))
		advance(1)
		c.Kill(2)
		err := c.do(&kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{
			Topic: fetchRequest(0).Topics[0].Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 2}},
		}}})
		if !errors.Is(err, kerr.RequestTimedOut) || c.has(0) {
			c.t.Fatalf("got %v, want a timeout after the deletion", err)
		}
		if n := c.count("DeleteRecords request.*client probe"); n != 1 {
			c.t.Errorf("%d audit events", n)
		}
	})
}

func TestMutationQuotaLimitsAutomaticTopicCreation(t *testing.T) {
	for _, entity := range []string{"user", "client-id=probe"} {
		t.Run(entity, func(t *testing.T) {
			withCluster(t, "", 1, func(c *cluster) {
				c.setQuota(entity, "controller_mutation_rate", 1)
				req := &kmsg.MetadataRequest{Version: 9, AllowAutoTopicCreation: true}
				for i := range 40 {
					req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: new(fmt.Sprint("auto-", i))})
				}
				_ = c.do(req) // the topics do not exist yet
				advance(1)
				if n := c.count("topic=auto-.*reason=topic-created"); n < 10 || n > 13 {
					c.t.Errorf("%d topics were created, with a burst of 11", n)
				}
				for i := 0; c.do(req) != nil; i++ {
					if advance(1); i == 40 {
						c.t.Fatal("retries did not create the remaining topics")
					}
				}
				if c.count("automatic topic creation failed") > 0 {
					c.t.Error("throttling is logged as a failure")
				}
			})
		})
	}
}

// All clients of a broker share its connection to the controller, and no ACL is needed to have a request forwarded.
func TestRequestTooLargeForTheControllerKeepsTheForwardingConnection(t *testing.T) {
	withCluster(t, "1:queued.max.request.bytes=8000000", 2, func(c *cluster) {
		conn, err := c.dial(virtual.Address(2))
		c.Must(err)
		req := &kmsg.DeleteTopicsRequest{}
		for i := range 2000 {
			req.TopicNames = append(req.TopicNames, fmt.Sprintf("%0200d", i))
		}
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()
		var resp kmsg.Response
		dials := c.countDuring("n2 dial n1:9093", 0, func() { resp, err = conn.RequestVersion(ctx, req, 5) })
		if dials > 1 {
			c.t.Errorf("the broker connected to the controller %d times", dials)
		}
		c.Must(err)
		if code := resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode; code != kerr.MessageTooLarge.Code {
			c.t.Errorf("got %v", kerr.ErrorForCode(code))
		}
	})
}

func TestSecuritySettingOfAListenerWithoutThatProtocolIsReported(t *testing.T) {
	ignored := []string{"listener.name.http.ssl.client.auth", "listener.name.plaintext.ssl.client.auth"}
	given := withTLS + "http.listen=n1:9644 " + secure + "ssl.client.auth=required " +
		strings.Join(ignored, "=required ") + "=required"
	withCluster(t, given, 1, func(c *cluster) {
		for _, name := range ignored {
			if c.count("WARN.*setting ignored.*"+name) != 1 {
				c.t.Errorf("no warning for %s", name)
			}
		}
		if c.count("setting ignored.*"+secure) > 0 {
			c.t.Error("a warning for a setting that takes effect")
		}
	})
}

package group

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// subscriptionBytes encodes a version 1 consumer protocol subscription.
func subscriptionBytes(topics ...string) []byte {
	b := kbin.AppendInt16(nil, 1)
	b = kbin.AppendArrayLen(b, len(topics))
	for _, topic := range topics {
		b = kbin.AppendString(b, topic)
	}
	b = kbin.AppendNullableBytes(b, nil)
	return kbin.AppendArrayLen(b, 0)
}

// subscribedRig returns a rig with a Stable group g whose member A-u1 subscribes to the topic "subscribed".
func subscribedRig(config Config) *rig {
	config.InitialRebalanceDelay = -1
	r := newRig(config)
	req := joinRequest("g", "", "", 1800000, 1800000, "range")
	req.Version = 3
	req.Protocols[0].Metadata = subscriptionBytes("subscribed")
	r.apply(r.s.JoinGroup(r.now, r.handle("A"), RequestContext{ClientID: "A", ClientHost: "/10.0.0.1"}, req))
	r.advance(r.now)
	r.apply(r.s.SyncGroup(r.now, r.handle("A"), &kmsg.SyncGroupRequest{
		Version: 4, Group: "g", MemberID: "A-u1", Generation: 1,
	}))
	return r
}

func (r *rig) run(t *testing.T, steps ...string) string {
	t.Helper()
	r.out.Reset()
	for _, st := range steps {
		if _, err := r.step(parseStep(st)); err != nil {
			t.Fatalf("%s: %v", st, err)
		}
	}
	return r.out.String()
}

func TestTopicsNotSubscribedExpire(t *testing.T) {
	// In a Stable group, only the offsets of unsubscribed topics expire.
	t.Parallel()
	r := subscribedRig(Config{OffsetsRetention: 100 * time.Second, RetentionCheckInterval: time.Second})
	r.run(t, "commit A old-0=1 subscribed-0=2 id=A-u1 gen=1")
	if out := r.run(t, "at 99999"); out != "" {
		t.Fatalf("before the retention:\n%s", out)
	}
	out := r.run(t, "at 100000", "fetch A old-0 subscribed-0")
	if want := "t100000 | offset g old-0 tombstone\n" +
		"t100000 A <- fetch ok old-0:-1 epoch=-1 metadata=\"\" subscribed-0:2 epoch=-1 metadata=\"\"\n"; out != want {
		t.Fatalf("got\n%swant\n%s", out, want)
	}
}

func TestNothingExpiresInARebalanceOrATransaction(t *testing.T) {
	// Offsets do not expire during a rebalance, when the subscription is unknown, or while they are in an open
	// transaction.
	t.Parallel()
	r := subscribedRig(Config{OffsetsRetention: 100 * time.Second, RetentionCheckInterval: time.Second})
	r.run(t, "commit A old-0=1 old-1=1 id=A-u1 gen=1", "txn-commit P old-1=2 producer=4", "at 50000")
	// Start a rebalance that stays open, because A does not rejoin and the timeout is long.
	r.run(t, "join B v=3 session=1800000 rebalance=1800000")
	if out := r.run(t, "at 200000"); out != "" {
		t.Fatalf("in a rebalance:\n%s", out)
	}
	r.run(t, "leave B id=B-u2")
	if out := r.run(t, "at 201000"); out != "" {
		t.Fatalf("in a rebalance:\n%s", out)
	}
}

func TestOffsetDeleteRemovesPendingOffsetsOfUnsubscribedTopics(t *testing.T) {
	// OffsetDelete rejects subscribed topics and removes other offsets, including pending ones.
	t.Parallel()
	r := subscribedRig(Config{})
	out := r.run(t, "commit A subscribed-0=1 u-0=1 id=A-u1 gen=1", "txn-commit P u-1=2 producer=4",
		"delete-offsets admin subscribed-0 u-0 u-1 u-2", "end-txn commit producer=4", "fetch A")
	for _, want := range []string{
		"admin <- delete-offsets ok subscribed-0:GROUP_SUBSCRIBED_TO_TOPIC u-0:ok u-1:ok u-2:ok",
		"| offset g u-0 tombstone", "| offset g u-1 tombstone",
		"A <- fetch ok subscribed-0:1",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("missing %q in\n%s", want, out)
		}
	}
	if strings.Contains(out, "u-2 tombstone") ||
		strings.Contains(out, "fetch ok subscribed-0:1 epoch=-1 metadata=\"\" u-") {
		t.Errorf("got\n%s", out)
	}
}

func TestSubscribedTopicsOfEveryVersion(t *testing.T) {
	// Subscriptions of every version are parsed, and malformed ones are detected.
	t.Parallel()
	v1 := subscriptionBytes("a", "b")
	v9 := append(kbin.AppendInt16(nil, 9), v1[2:]...)
	for _, b := range [][]byte{v1, v9, append(v9, 1, 2, 3)} {
		if topics, ok := subscribedTopics(b); !ok || strings.Join(topics, " ") != "a b" {
			t.Errorf("%x: %v %t", b, topics, ok)
		}
	}
	for _, b := range [][]byte{nil, {0}, {0, 1}, v1[:8], {0, 0, 0x7f, 0xff, 0xff, 0xff}} {
		if topics, ok := subscribedTopics(b); ok {
			t.Errorf("%x is read as %v", b, topics)
		}
	}
}

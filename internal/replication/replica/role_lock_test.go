package replica

import (
	"errors"
	"runtime"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// runUntilBlocked runs f on a new goroutine, and returns when f has finished or the Partition method of the given name
// waits for a read lock. done is closed when f has finished.
func runUntilBlocked(method string, f func()) (done chan struct{}) {
	done = make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	for stacks := make([]byte, 1<<20); ; runtime.Gosched() {
		select {
		case <-done:
			return done
		default:
		}
		for stack := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
			if strings.Contains(stack, "[sync.RWMutex.RLock") && strings.Contains(stack, "(*Partition)."+method) {
				return done
			}
		}
	}
}

// faultyNode returns a node with a second log directory, /b, and fault injection.
func faultyNode(t *testing.T) (*node, *vfs.Fault) {
	n := moving(t)
	fault := vfs.NewFault(n.fs)
	n.reopen(func() { n.files = fault })
	return n, fault
}

// A fetcher that saw the follower role earlier could append and acknowledge records that the truncation then removes.
func TestALogWithoutEpochsIsTruncatedBeforeItsFollowerRoleIsPublished(t *testing.T) {
	n, fault := faultyNode(t)
	n.create("t", 1, 2, 1)
	p := n.partition("t")
	b := record.Batch(stamped(3, 1000))
	b.SetPartitionLeaderEpoch(record.NoLeaderEpoch)
	if _, err := p.log().AppendAsFollower(b, 0); err != nil {
		t.Fatal(err)
	}
	during := int32(-1)
	fault.Add(vfs.Rule{Kind: vfs.OpTruncate, Name: ".log", Before: func() { during = p.Role().LeaderEpoch }})
	n.elect("t", 2)
	if end := p.Positions().End; during != 0 || end != 0 || p.Role().LeaderEpoch != 1 {
		t.Errorf("truncated to %d with leader epoch %d published, want 0 and 0", end, during)
	}
}

// The remote tier takes no lock to read the role and the log. It would take a shorter log in the same role for an old disk, and
// report a conflict with the backup.
func TestTheLeaderOfAMirrorTruncatesInARoleOfItsOwn(t *testing.T) {
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	link := metadata.MirrorLink{Name: "dr", SourceClusterID: "source"}
	topic := metadata.MirroredTopic{ID: topicID("t"), Link: link.Name, SourceClusterID: link.SourceClusterID, State: extension.MirrorRewinding}
	newEpoch := metadata.NewPartitionChange(topic.ID, 0)
	newEpoch.Leader = 1
	n.replay(link.Record(), topic.Record(), newEpoch)
	p := n.partition("t")
	observe := func() tier.Role { return tierRole(p.Role()) }

	before := observe()
	var during tier.Role
	err := p.AsMirrorLeader(before.LeaderEpoch).truncate(func(l *log.Log) error {
		during = observe()
		return l.DiscardFrom(0, "test")
	})
	if err != nil {
		t.Fatalf("the rewind has failed with %v, want success", err)
	}
	if after := observe(); during == before || during == after {
		t.Errorf("the roles before, during and after the truncation are %+v, %+v and %+v, want three different roles", before, during, after)
	}
}

// duringPromotion moves topic t to /b. It starts f, which calls the given Partition method, after the future replica
// has taken over the old log's state and before it replaces that log.
func duringPromotion(t *testing.T, method string, f func(*Partition)) *Partition {
	n, fault := faultyNode(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	p := n.partition("t")
	future, err := n.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 0)
	if err != nil {
		t.Fatal(err)
	}
	var done chan struct{}
	fault.Watch(func(op vfs.Operation) *vfs.Failure {
		// The future replica is reopened under its final name, without the old log's lock.
		if op.Kind == vfs.OpReadDir && op.Name == "/b/t-0" && done == nil {
			done = runUntilBlocked(method, func() { f(p) })
		}
		return nil
	})
	if promoted, err := (&move{m: n.m, p: p, dest: "/b"}).promote(future); !promoted || err != nil || done == nil {
		t.Fatalf("promoted %t, interleaved %t, %v", promoted, done != nil, err)
	}
	<-done
	return p
}

func TestAConfigurationChangeDuringAPromotionReachesTheNewLog(t *testing.T) {
	p := duringPromotion(t, "configureLog", func(p *Partition) {
		c := p.log().Config()
		c.RetentionMs = 12345
		p.configureLog(TopicConfig{Log: c})
	})
	if got := p.log().Config().RetentionMs; got != 12345 {
		t.Errorf("retention.ms is %d, want 12345", got)
	}
}

func TestDeleteRecordsDuringAPromotionReachesTheNewLog(t *testing.T) {
	p := duringPromotion(t, "deleteRecords", func(p *Partition) {
		if _, err := p.deleteRecords(3); err != nil {
			t.Error(err)
		}
	})
	if got := p.Positions().LogStart; got != 3 {
		t.Errorf("the log start offset is %d, want 3", got)
	}
}

func TestDeleteRecordsThatIsOvertakenByALeaderChangeDeletesNothing(t *testing.T) {
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	p := n.partition("t")
	var err error
	p.roleMu.Lock() // as in Partition.follow
	done := runUntilBlocked("deleteRecords", func() { _, err = p.deleteRecords(3) })
	p.mu.Lock()
	p.state.BecomeFollower(partitionstate.LeaderAndISR{Leader: 2, LeaderEpoch: 1, PartitionEpoch: 1}, p.Positions(), 0, true)
	p.role.Store(p.state.Role())
	p.mu.Unlock()
	p.roleMu.Unlock()
	<-done
	if start := p.Positions().LogStart; !errors.Is(err, partitionstate.ErrNotLeaderOrFollower) || start != 0 {
		t.Errorf("log start offset %d, %v", start, err)
	}
}

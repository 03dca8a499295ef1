package replica

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// repairPeers stands for the other brokers of a repair. It records when they are asked.
type repairPeers struct {
	mu      sync.Mutex
	began   time.Time
	records []byte        // the intact log; if nil, every read fails
	delay   time.Duration // of each read
	asked   []string      // "broker at time" for each connection
	open    int
	reads   int
}

// serve is an option for a node.
func (r *repairPeers) serve(o *Options) {
	r.began = time.Now()
	o.Peer = func(id int32) Peer {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.asked = append(r.asked, fmt.Sprintf("%d at %v", id, time.Since(r.began)))
		r.open++
		return r
	}
}

// respondWith changes the records and the delay while the node runs.
func (r *repairPeers) respondWith(records []byte, delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.records, r.delay = records, delay
}

func (r *repairPeers) Read(ctx context.Context, q FollowQuery) (Followed, error) {
	r.mu.Lock()
	records, delay := r.records, r.delay
	r.reads++
	r.mu.Unlock()
	if !sleep(ctx, delay) || records == nil {
		return Followed{}, errOffline
	}
	for b := range record.Batches(records) {
		if b.LastOffset() < q.FetchOffset {
			records = records[b.Length():]
		}
	}
	return Followed{Records: slices.Clone(records)}, nil
}

func (r *repairPeers) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open--
}

func (r *repairPeers) wantAsked(t *testing.T, want ...string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.asked, want) || r.open != 0 {
		t.Errorf("the connections are %q, of which %d are open; want %q, all closed", r.asked, r.open, want)
	}
}

// suspectedLog returns a node whose committed offsets 3 to 5 are damaged and suspected, and the intact log. Of its
// peers, broker 2 is live, 3 is fenced and 4 is not registered.
func suspectedLog(t *testing.T, with ...func(*Options)) (n *node, fault *vfs.Fault, intact []byte) {
	n, fault = newNodeWithFaults(t, nil, with...)
	n.register(1, 2)
	n.replay(&metadata.RegisterBrokerRecord{BrokerID: 3, Fenced: true})
	n.create("t", 1, 1, 2, 3, 4)
	for range 2 {
		n.produceAcks("t", 1, recent(3))
	}
	n.elect("t", 2)
	n.partition("t").log().SetHighWatermark(6)
	intact = []byte(n.bytesOf())
	n.damageLastBatch()
	n.partition("t").log().Suspect(3)
	return n, fault, intact
}

func (n *node) wantDamaged(want ...DamagedRange) {
	n.t.Helper()
	if got, count := n.m.Damaged(), n.m.ScrubStats().Damaged; !slices.Equal(got, want) || count != len(want) {
		n.t.Errorf("the damage is %+v in %d segments, want %+v", got, count, want)
	}
}

func TestSuspectedSegmentIsCheckedAndRepairedFromALivePeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, intact := suspectedLog(t, peers.serve)
		peers.respondWith(intact, 0)
		settle(5 * time.Second)
		peers.wantAsked(t, "2 at 1s")
		n.wantDamaged()
		if stats := n.m.ScrubStats(); stats.Repaired != 1 || stats.Bytes < int64(len(intact)) {
			t.Errorf("the statistics are %+v, want 1 repair after at least %d bytes", stats, len(intact))
		}
		if n.bytesOf() != string(intact) {
			t.Error("the log differs from the peer's, want the same bytes")
		}
	})
}

func TestRepairBacksOffAndIsReportedOnceAfterThreeFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, intact := suspectedLog(t, peers.serve)
		const report = "reason=segment-unrepaired"
		settle(2 * time.Second)
		n.wantDamaged(DamagedRange{Topic: "t", From: 3, To: 6})
		n.wantLogged(0, report)
		settle(time.Second)
		n.wantDamaged(DamagedRange{Topic: "t", From: 3, To: 6, Unrepaired: true})
		n.wantLogged(1, report)
		settle(6 * time.Second)
		n.wantLogged(1, report)
		peers.wantAsked(t, "2 at 1s", "2 at 2s", "2 at 3s", "2 at 5s", "2 at 9s")
		peers.respondWith(intact, 0)
		settle(8 * time.Second)
		n.wantDamaged()
	})
}

func TestSlowRepairRestsTenTimesAsLongAsItTook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := repairPeers{delay: 500 * time.Millisecond}
		suspectedLog(t, peers.serve)
		settle(8 * time.Second)
		peers.wantAsked(t, "2 at 1s", "2 at 6.5s")
	})
}

func TestUnreachablePeerIsReadOnceInAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, _ := suspectedLog(t, peers.serve)
		live, closeAll := n.partition("t").peers(t.Context())
		defer closeAll()
		for range 2 {
			if _, _, err := live[0].Read(0); err != errOffline || peers.reads != 1 {
				t.Errorf("the read returns %v after %d requests, want %q after 1", err, peers.reads, errOffline)
			}
		}
	})
}

func TestDamageIsRememberedAcrossARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, _ := suspectedLog(t)
		n.create("intact", 1)
		n.produce("intact", recent(1))
		settle(scrubPoll)
		read := n.m.ScrubStats().Bytes
		n.restart()
		settle(3 * scrubPoll / 2)
		n.wantDamaged(DamagedRange{Topic: "t", From: 3, To: 6})
		if got := n.m.ScrubStats().Bytes; got != read {
			t.Errorf("%d bytes were checked after the restart, want the %d of the damaged segment", got, read)
		}
	})
}

func TestCloseDuringARepairKeepsTheListOfDamageAndReportsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, _ := suspectedLog(t, peers.serve)
		settle(2 * time.Second)
		peers.respondWith(nil, time.Hour)
		settle(time.Second) // the third attempt waits for its peer
		n.must(n.m.Close(t.Context(), -1))
		n.wantLogged(0, "reason=segment-unrepaired")
		n.wantDamaged(DamagedRange{Topic: "t", From: 3, To: 6})
	})
}

func TestStoppedPartitionIsNeitherRepairedNorListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, _ := suspectedLog(t, peers.serve)
		settle(scrubPoll)
		n.partition("t").stop(errOffline)
		settle(3 * scrubPoll)
		n.wantDamaged()
		peers.wantAsked(t, "2 at 1s")
	})
}

func TestFailedDiskDoesNotCountAsAMissingCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, fault, _ := suspectedLog(t, peers.serve)
		settle(2 * time.Second)
		fault.Add(vfs.Rule{Name: "t-0", Count: -1, Err: syscall.EIO})
		settle(time.Second) // the third attempt
		n.wantOffline(1)
		n.wantLogged(0, "reason=segment-unrepaired")
	})
}

func TestFailedCheckOfASuspectIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault, _ := suspectedLog(t)
		fault.Add(vfs.Rule{Kind: vfs.OpRead, Name: ".log", Err: syscall.EIO})
		settle(scrubPoll)
		n.wantLogged(1, "scrub failed; skipping the segment")
	})
}

func TestDamageIsListedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		var want []DamagedRange
		var saved []string
		for topic := range strings.SplitSeq("a b c d e f g h i j", " ") {
			n.create(topic, 1)
			n.produce(topic, recent(1))
			n.overwriteFile("/data/"+topic+"-0/00000000000000000000.log", len(recent(1))-1, 0xff)
			n.partition(topic).log().Suspect(0)
			want = append(want, DamagedRange{Topic: topic, To: 1})
			saved = append(saved, fmt.Sprintf(`{"topic":%q,"partition":0,"offset":0}`, topic))
		}
		settle(scrubPoll)
		n.wantDamaged(want...)
		checkpoint := `{"damaged":[` + strings.Join(saved, ",") + "]}"
		if got := string(n.m.o.Dirs.ReadScrubCheckpoint()); got != checkpoint {
			t.Errorf("the checkpoint is %s, want %s", got, checkpoint)
		}
	})
}

func TestSalvageRejectsAPartitionWhoseStoppedReplicasMayHaveTheRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peers repairPeers
		n, _, _ := suspectedLog(t, peers.serve)
		settle(time.Minute)
		_, err := n.m.Salvage(t.Context(), n.partition("t").name(), true)
		if !strings.Contains(fmt.Sprint(err), "has other replicas") {
			t.Errorf("got %v, want a rejection that names the other replicas", err)
		}
	})
}

package replica

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// scriptedLeader lets a test answer a follower's fetches one by one. It needs a synctest bubble.
type scriptedLeader struct {
	fixedLeader
	t       *testing.T
	replies chan scriptedReply

	mu       sync.Mutex
	requests []string
	latest   []FollowQuery // of the last request
	handled  []FollowEvent
	// open counts the current connections, opened all of them, and mostOpen the most at once.
	open, opened, mostOpen int
	// abandoned counts the fetches that the follower has canceled.
	abandoned int
	// ignoresEndWait makes the leader behave like a leader of Kafka, or like a leader that hangs.
	ignoresEndWait bool
}

type scriptedReply struct {
	responses []Followed
	err       error
}

// closeDelay is how long a scriptedLeader takes to close a connection.
const closeDelay = 5 * time.Millisecond

func newScriptedLeader(t *testing.T) *scriptedLeader {
	return &scriptedLeader{t: t, replies: make(chan scriptedReply)}
}

// serve is an option for a node.
func (l *scriptedLeader) serve(o *Options) {
	o.Leader = func(int32) Leader {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.open++
		l.opened++
		l.mostOpen = max(l.mostOpen, l.open)
		return l
	}
	o.OnFollow = func(e FollowEvent) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.handled = append(l.handled, e)
	}
}

func (l *scriptedLeader) Close() {
	<-time.After(closeDelay)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open--
}

func (l *scriptedLeader) Fetch(ctx context.Context, requested []FollowQuery, endWait <-chan struct{}) ([]Followed, error) {
	var positions []string
	for _, q := range requested {
		positions = append(positions, fmt.Sprintf("%s@%d", q.Topic, q.FetchOffset))
	}
	l.mu.Lock()
	l.requests = append(l.requests, strings.Join(positions, " "))
	l.latest = slices.Clone(requested)
	if l.ignoresEndWait {
		endWait = nil
	}
	l.mu.Unlock()
	select {
	case reply := <-l.replies:
		return reply.responses, reply.err
	case <-endWait:
		return nil, nil
	case <-ctx.Done():
		l.mu.Lock()
		defer l.mu.Unlock()
		l.abandoned++
		return nil, ctx.Err()
	}
}

func (l *scriptedLeader) reply(reply scriptedReply) {
	l.t.Helper()
	synctest.Wait()
	select {
	case l.replies <- reply:
		synctest.Wait()
	default:
		l.t.Fatal("no fetch is in flight, want one")
	}
}

// respond answers the fetch in flight.
func (l *scriptedLeader) respond(responses ...Followed) {
	l.t.Helper()
	l.reply(scriptedReply{responses: responses})
}

// wantRequests lets d pass, and compares the fetches since the last call with want, as "topic@offset ...".
func (l *scriptedLeader) wantRequests(d time.Duration, want ...string) {
	l.t.Helper()
	settle(d)
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.requests, want) {
		l.t.Errorf("the fetches are %q, want %q", l.requests, want)
	}
	l.requests = nil
}

// wantRetry checks that the next fetch is sent after exactly d.
func (l *scriptedLeader) wantRetry(d time.Duration, want string) {
	l.t.Helper()
	l.wantRequests(d - time.Microsecond)
	l.wantRequests(time.Microsecond, want)
}

// forget lets the follower send the fetch for its latest changes, and discards the fetches so far.
func (l *scriptedLeader) forget() {
	settle(100 * time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests = nil
}

func (l *scriptedLeader) wantConnections(open, opened int) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open != open || l.opened != opened {
		l.t.Errorf("%d of %d connections are open, want %d of %d", l.open, l.opened, open, opened)
	}
}

func (l *scriptedLeader) wantAbandoned(want int) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.abandoned != want {
		l.t.Errorf("%d fetches were abandoned, want %d", l.abandoned, want)
	}
}

// following returns a node that follows broker 2 in partition 0 of each topic, with a fetch in flight.
func following(t *testing.T, topics ...string) (*node, *scriptedLeader) {
	leader := newScriptedLeader(t)
	n := newNode(t, leader.serve)
	for _, topic := range topics {
		n.create(topic, 1, 2, 1)
	}
	leader.forget()
	return n, leader
}

// recordsAt is a response with ten records of leader epoch 0.
func recordsAt(topic string, offset, highWatermark int64) Followed {
	return Followed{TopicID: topicID(topic), HighWatermark: highWatermark, Records: chain([2]int64{offset, 0})}
}

// errorFor is a response with an error.
func errorFor(topic string, err error) Followed {
	return Followed{TopicID: topicID(topic), FollowResponse: partitionstate.FollowResponse{Err: err}}
}

func TestNewPartitionsEndAFetchWithoutAbandoningIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "c")
		n.create("b", 1, 2, 1)
		leader.wantRetry(endWaitDelay, "b@0 c@0")
		n.create("a", 1, 2, 1)
		leader.wantRetry(endWaitDelay, "a@0 b@0 c@0")
		n.setISR("a", 2)
		n.m.fetchers.resize(1)
		leader.wantRequests(2 * abandonDelay)
		leader.wantAbandoned(0)
	})
}

func TestAFetchIsAbandonedOnlyIfTheLeaderDoesNotRespondSoonAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := newScriptedLeader(t)
		leader.ignoresEndWait = true
		n := newNode(t, leader.serve)
		n.create("c", 1, 2, 1)
		leader.forget()
		n.create("b", 1, 2, 1)
		leader.wantRequests(500 * time.Millisecond)
		leader.respond()
		leader.wantRequests(2*abandonDelay, "b@0 c@0")
		leader.wantAbandoned(0)
		n.create("a", 1, 2, 1)
		leader.wantRetry(endWaitDelay+abandonDelay, "a@0 b@0 c@0")
		leader.wantAbandoned(1)
		n.wantLogged(0, "fetch from leader failed")
	})
}

func TestTheEndOfABackoffDoesNotAbandonASlowFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "a", "b")
		leader.mu.Lock()
		leader.ignoresEndWait = true
		leader.mu.Unlock()
		leader.respond(errorFor("a", partitionstate.ErrNotLeaderOrFollower))
		leader.wantRequests(5*abandonDelay, "b@0")
		n.create("c", 1, 2, 1)
		leader.wantRetry(abandonDelay, "a@0 b@0 c@0")
	})
}

func TestPartitionLeavesTheFetchWhenItNoLongerFollowsThatLeader(t *testing.T) {
	for name, change := range map[string]func(*node){
		"deleted":           func(n *node) { n.deleteTopic("t") },
		"elected":           func(n *node) { n.elect("t", 1) },
		"without a leader":  func(n *node) { n.elect("t", metadata.NoLeader) },
		"directory offline": func(n *node) { n.m.DirectoryOffline("/data", errOffline) },
		"tiered": func(n *node) {
			n.replay(&metadata.ConfigRecord{
				ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable",
				Value: new("true"),
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leader := newScriptedLeader(t)
				n := moving(t, leader.serve, new(directoryReports).collect)
				n.createIn(dataDir, "t", 2, 1)
				n.createIn(secondDir, "other", 2, 1)
				leader.forget()
				change(n)
				leader.wantRequests(time.Millisecond, "other@0")
				// A later change of their number must not bring the partition back, or start a fetcher for it.
				n.m.fetchers.resize(64)
				leader.wantRequests(0, "other@0")
				leader.wantConnections(1, 2)
			})
		})
	}
}

func TestFetcherOfAHaltedPartitionEndsWithItAndIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		leader.respond(errorFor("t", partitionstate.ErrFencedLeaderEpoch))
		leader.wantRequests(2 * time.Second)
		n.elect("t", 1)
		settle(closeDelay)
		leader.wantConnections(0, 1)
		n.elect("t", 2)
		leader.wantRequests(0, "t@0")
		leader.wantConnections(1, 2)
	})
}

func TestFetchersHaveExitedBeforeTheyAreReplacedOrClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		p := n.partition("t")
		n.m.fetchers.resize(2)
		leader.wantRequests(0, "t@0")
		n.must(n.m.Close(t.Context(), -1))
		leader.wantConnections(0, 2)
		other := *p.Role()
		other.Leader = 3
		n.m.fetchers.follow(p, &other)
		settle(closeDelay)
		leader.wantConnections(0, 2)
		if leader.mostOpen != 1 {
			t.Errorf("%d fetchers ran at once, want 1", leader.mostOpen)
		}
	})
}

func TestEachOutageOfALeaderIsLoggedOnceAndBacksOffAfresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		const line = "fetch from leader failed"
		for outage := 1; outage <= 2; outage++ {
			for _, pause := range []time.Duration{firstBackoff, 2 * firstBackoff} {
				leader.reply(scriptedReply{err: errOffline})
				leader.wantRetry(pause, "t@0")
			}
			n.wantLogged(outage, line)
			leader.respond()
			leader.wantRequests(0, "t@0")
		}
		closed, cancel := context.WithCancel(t.Context())
		cancel()
		(&fetcher{m: n.m}).leaderFailed(closed, errOffline)
		n.wantLogged(2, line)
	})
}

func TestFailingPartitionBacksOffAloneAndRejoinsOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "a", "b")
		n.level.Set(slog.LevelDebug)
		for outage := 1; outage <= 2; outage++ {
			for _, pause := range []time.Duration{firstBackoff, 2 * firstBackoff} {
				leader.respond(errorFor("a", partitionstate.ErrNotLeaderOrFollower))
				leader.wantRequests(0, "b@0")
				leader.wantRetry(pause+time.Millisecond, "a@0 b@0")
			}
			n.wantLogged(outage, "replica fetch failed; backing off")
			leader.respond(Followed{TopicID: topicID("a")})
			leader.wantRequests(0, "a@0 b@0")
		}
	})
}

// A fetch session sends only the queries that have changed, and its leader repeats a high watermark only for those.
func TestTheQueryAfterABackoffDiffersFromTheOneBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, leader := following(t, "a")
		inFlight := func() FollowQuery {
			settle(2 * firstBackoff)
			leader.mu.Lock()
			defer leader.mu.Unlock()
			return leader.latest[0]
		}
		before := inFlight()
		leader.respond(errorFor("a", partitionstate.ErrCorrupt))
		if after := inFlight(); after == before {
			t.Errorf("the query is still %+v, want another one", after)
		}
	})
}

func TestLevelOfAFollowersErrorDependsOnWhatFollows(t *testing.T) {
	t.Parallel()
	const routine = `level=DEBUG msg="replica fetch failed`
	for _, c := range []struct {
		step       partitionstate.FollowStep
		rebuilding bool
		err        error
		want       string
	}{
		{partitionstate.FollowFail, false, errOffline, `level=ERROR msg="replication failed`},
		{partitionstate.FollowStop, false, errOffline, `level=INFO msg="replica fetch fenced`},
		{partitionstate.FollowTiered, true, errOffline, `level=INFO msg="rebuild from the remote tier failed`},
		{partitionstate.FollowTiered, true, errNothingRemote, routine},
		{partitionstate.FollowTiered, false, errOffline, routine},
		{partitionstate.FollowBackoff, true, errOffline, routine},
	} {
		n := formerLeader(t)
		n.level.Set(slog.LevelDebug)
		target := fetchTarget{n.partition("t"), &fetchState{rebuilding: c.rebuilding}}
		(&fetcher{m: n.m}).updateState(target, c.step, c.err)
		n.wantLogged(1, c.want)
	}
}

func TestFollowerWithoutARemoteTierBacksOffFromOffsetsThatWereMovedThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, leader := following(t, "t")
		leader.respond(errorFor("t", partitionstate.ErrOffsetMovedToTieredStorage))
		leader.wantRetry(firstBackoff, "t@0")
		leader.wantConnections(1, 1)
	})
}

func TestResponsesThatWereNotRequestedOrAreRepeatedAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, leader := following(t, "t")
		leader.respond(recordsAt("other", 50, 0), recordsAt("t", 0, 0), recordsAt("t", 10, 0))
		leader.wantRequests(0, "t@10")
		if got := leader.handled; len(got) != 1 || got[0].Step != partitionstate.FollowAppend {
			t.Errorf("the responses were handled as %+v, want one append", got)
		}
	})
}

func TestFollowerThatIsBehindAppendsDuringItsNextFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		for _, offset := range []int64{0, 10, 20} {
			leader.respond(recordsAt("t", offset, 100))
			n.wantOffsets(n.partition("t").log(), 0, offset+10)
		}
		leader.respond()
		leader.respond()
		leader.wantRequests(0, "t@10", "t@20", "t@30", "t@30", "t@30")
		var deferred []bool
		for _, e := range leader.handled {
			deferred = append(deferred, e.Deferred)
		}
		// The first response starts a leader epoch.
		if want := []bool{false, true, true}; !slices.Equal(deferred, want) {
			t.Errorf("the responses were deferred: %v, want %v", deferred, want)
		}
	})
}

func TestResponseToAFetchAheadWaitsForTheEarlierAppend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := newScriptedLeader(t)
		n, fault := newNodeWithFaults(t, nil, leader.serve)
		n.create("t", 1, 2, 1)
		leader.respond(recordsAt("t", 0, 100))
		fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Before: func() { <-time.After(time.Millisecond) }})
		leader.respond(recordsAt("t", 10, 100))
		leader.respond(recordsAt("t", 20, 100))
		leader.wantRequests(0, "t@0", "t@10", "t@20")
		leader.wantRequests(time.Millisecond, "t@30")
		n.wantOffsets(n.partition("t").log(), 0, 30)
	})
}

func TestFollowerQuotaDelaysOnlyThrottledPartitionsThatLag(t *testing.T) {
	for name, c := range map[string]struct {
		throttled     bool
		highWatermark int64 // of the leader, after the follower has reached offset 10
		want          []string
	}{
		"behind":                 {true, 11, nil},
		"unknown high watermark": {true, -1, nil},
		"at the high watermark":  {true, 10, []string{"t@10"}},
		"nothing is committed":   {true, 0, []string{"t@10"}},
		"not throttled":          {false, 11, []string{"t@10"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, leader := following(t, "t")
				n.reconfigureTopic("t", TopicConfig{MinISR: 1, FollowerThrottled: Throttled{All: c.throttled}})
				n.m.setRates(Rates{Follower: 10})
				leader.respond(recordsAt("t", 0, c.highWatermark))
				leader.wantRequests(0, c.want...)
				if charged := n.m.followerRate.pause(time.Now()) > 0; charged != c.throttled {
					t.Errorf("the response uses the quota: %t, want %t", charged, c.throttled)
				}
			})
		})
	}
}

// The traffic of replicas that are in sync counts against the quota too, so on a busy broker it is always used up.
func TestReplicaInTheISRIsNotThrottledBeforeItsFirstResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		n.reconfigureTopic("t", TopicConfig{MinISR: 1, FollowerThrottled: Throttled{All: true}})
		n.m.setRates(Rates{Follower: 10})
		n.m.followerRate.charge(1000, time.Now())
		n.elect("t", 2) // a new leader epoch
		leader.respond()
		leader.wantRequests(0, "t@0")
	})
}

// slowEpochWrites makes each write of a leader epoch checkpoint take a millisecond.
func slowEpochWrites(fault *vfs.Fault) {
	fault.Add(vfs.Rule{
		Kind: vfs.OpWrite, Name: leaderepoch.CheckpointName, Count: -1,
		Before: func() { <-time.After(time.Millisecond) },
	})
}

func TestFollowerStartsLeaderEpochsInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := newScriptedLeader(t)
		n, fault := newNodeWithFaults(t, nil, leader.serve)
		n.create("a", 1, 2, 1)
		n.create("b", 1, 2, 1)
		leader.forget()
		slowEpochWrites(fault)
		leader.respond(recordsAt("a", 0, 0), recordsAt("b", 0, 0))
		leader.wantRetry(time.Millisecond, "a@10 b@10")
	})
}

func TestIdlePartitionsAreExaminedOnlyEveryFewSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		n.must(n.partition("t").log().TruncateFullyAndStartAt(7, "for the test"))
		leader.respond()
		leader.wantRequests(replanInterval, "t@0")
		leader.respond()
		leader.wantRequests(0, "t@7")
	})
}

func TestRangeOfALeaderIsAskedForOnlyAsFarAsNeeded(t *testing.T) {
	t.Parallel()
	var q FollowQuery
	q.FetchOffset = 10
	for leader, want := range map[fixedLeader]int64{
		{start: 3, end: 10}: 3, {start: 3, end: 9}: -1, {start: 3, end: 20, err: errOffline}: -1,
	} {
		latest, earliest, err := fetchRange(t.Context(), leader, q)
		if latest != leader.end || earliest != want || err != leader.err {
			t.Errorf("the range of %+v is [%d, %d) with error %v, want it to start at %d",
				leader, earliest, latest, err, want)
		}
	}
}

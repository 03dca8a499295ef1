package consumer

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// described returns a response of brokers 0 and 1, in which broker 0 leads each partition of t in the given epoch.
func described(id byte, epochs ...int32) *kmsg.MetadataResponse {
	t := kmsg.MetadataResponseTopic{Topic: new("t"), TopicID: [16]byte{id}}
	for i, e := range epochs {
		t.Partitions = append(t.Partitions, kmsg.MetadataResponseTopicPartition{Partition: int32(i), LeaderEpoch: e})
	}
	return &kmsg.MetadataResponse{
		Brokers: []kmsg.MetadataResponseBroker{{NodeID: 0}, {NodeID: 1}}, Topics: []kmsg.MetadataResponseTopic{{}, t},
	}
}

func cached(c *cluster) string {
	if t := c.topics["t"]; t != nil {
		return fmt.Sprint(t.id[0], " ", t.partitions[0].epoch, " ", len(t.partitions), " ", len(c.names))
	}
	return fmt.Sprint("none ", len(c.names))
}

// An older state replaces the cached one only after every broker has reported it twice and rollbackDelay has passed.
func TestOlderMetadataNeedsConfirmation(t *testing.T) {
	deleted, unlisted := described(0), described(0)
	deleted.Topics[1].ErrorCode, unlisted.Topics = codeUnknownTopicOrPartition, nil
	const current = "2 5 2 1"
	for name, c := range map[string]struct {
		older *kmsg.MetadataResponse
		want  string
	}{
		"leader epoch": {described(2, 4, 5), "2 4 2 1"}, "partition count": {described(2, 5), "2 5 1 1"},
		"topic ID": {described(1, 9, 9), "1 9 2 1"}, "deleted": {deleted, "none 0"}, "unlisted": {unlisted, "none 0"},
	} {
		for _, pause := range []time.Duration{rollbackDelay / 6, rollbackDelay} {
			cache, now := newCluster(), time.Unix(1, 0)
			cache.update(described(1, 9, 9), true, true, now)
			needed := max(5, int(rollbackDelay/pause)+1)
			for round := range 2 { // the current state ends the first dispute
				if cache.update(described(2, 5, 5), true, true, now) {
					t.Errorf("%s: the current state is disputed", name)
				}
				for i := 1; i < needed+round; i++ {
					now = now.Add(pause)
					want := current
					if i == needed {
						want = c.want
					}
					if disputed := cache.update(c.older, true, true, now); disputed != (i < needed) ||
						cached(&cache) != want {
						t.Fatalf("%s, every %v, response %d: disputed %t, cached %s", name, pause, i, disputed,
							cached(&cache))
					}
				}
			}
			if cache.update(c.older, true, true, now) || !cache.rewritten["t"] || cache.retired[cache.id("t")] {
				t.Errorf("%s: the accepted state is disputed or retired", name)
			}
		}
	}
}

// A broker that is cut off from the controller can list only itself, and so confirm its own stale state.
func TestOlderMetadataWithoutAKnownBrokerWaitsLonger(t *testing.T) {
	cache, start, isolated := newCluster(), time.Unix(1, 0), described(1, 4)
	isolated.Brokers = isolated.Brokers[:1]
	cache.update(described(1, 5), true, true, start)
	for elapsed := time.Duration(0); elapsed <= partialRollbackDelay; elapsed += time.Second {
		disputed := cache.update(isolated, true, true, start.Add(elapsed))
		if want := elapsed < partialRollbackDelay; disputed != want || cache.rewritten["t"] == want {
			t.Fatalf("after %v: disputed %t, cached %s", elapsed, disputed, cached(&cache))
		}
	}
}

func TestOlderMetadataThatTheControllerConfirmsDoesNotWaitForAFencedBroker(t *testing.T) {
	cache, start, restored := newCluster(), time.Unix(1, 0), described(1, 4)
	restored.Brokers = restored.Brokers[:1]
	extension.TagCurrentMetadata.Set(&restored.UnknownTags, []byte{})
	cache.update(described(1, 5), true, true, start)
	var delay time.Duration
	for cache.update(restored, true, true, start.Add(delay)) {
		delay += time.Second
	}
	if delay != rollbackDelay {
		t.Errorf("the older leader epoch is accepted after %v, want %v", delay, rollbackDelay)
	}
}

// A fenced broker still follows the metadata, but is not listed. If a lagging broker could overrule what a fenced one has
// reported, the consumer would go back to the start of its leader epoch although nothing was lost.
func TestOlderMetadataWaitsLongerForABrokerThatWasFencedRecently(t *testing.T) {
	onlyBroker0 := func(resp *kmsg.MetadataResponse) *kmsg.MetadataResponse {
		resp.Brokers = resp.Brokers[:1]
		return resp
	}
	allFenced := described(1, 5)
	allFenced.Brokers = nil
	offlineReplica := onlyBroker0(described(1, 5))
	offlineReplica.Topics[1].Partitions[0].OfflineReplicas = []int32{1}
	bothLive, oneFenced := described(1, 4), onlyBroker0(described(1, 5))

	for name, c := range map[string]struct {
		responses []*kmsg.MetadataResponse // metadata.max.age.ms apart; the last has leader epoch 5
		wantDelay time.Duration
	}{
		"all brokers are fenced":    {[]*kmsg.MetadataResponse{bothLive, allFenced}, partialRollbackDelay},
		"one broker is fenced":      {[]*kmsg.MetadataResponse{bothLive, oneFenced}, partialRollbackDelay},
		"fenced before the start":   {[]*kmsg.MetadataResponse{offlineReplica}, partialRollbackDelay},
		"one broker is long gone":   {[]*kmsg.MetadataResponse{bothLive, oneFenced, oneFenced}, rollbackDelay},
		"back, and is fenced again": {[]*kmsg.MetadataResponse{offlineReplica, described(1, 5), oneFenced}, partialRollbackDelay},
	} {
		t.Run(name, func(t *testing.T) {
			cache, now := newCluster(), time.Unix(1, 0)
			for _, resp := range c.responses {
				now = now.Add(5 * time.Minute)
				cache.update(resp, true, true, now)
			}
			lagging := onlyBroker0(described(1, 4))
			var delay time.Duration
			for delay <= partialRollbackDelay && cache.update(lagging, true, true, now.Add(delay)) {
				delay += time.Second
			}
			if delay != c.wantDelay {
				t.Errorf("the older leader epoch is accepted after %v, want %v", delay, c.wantDelay)
			}
		})
	}
}

func TestMetadataErrorsAndPartialResponsesChangeNothing(t *testing.T) {
	cache, electing, other := newCluster(), described(2), described(2)
	electing.Topics[1].ErrorCode, other.Topics = codeLeaderNotAvailable, nil
	for _, resp := range []*kmsg.MetadataResponse{described(1, 5), electing, other, described(0, 5)} {
		if cache.update(resp, false, true, time.Unix(1, 0)) || cached(&cache) != "1 5 1 1" || cache.rewritten["t"] {
			t.Errorf("after %+v: %s", resp.Topics, cached(&cache))
		}
	}
}

// A leader hint (KIP-951) is applied only if it is newer and names a known broker.
func TestLeaderHints(t *testing.T) {
	cache := newCluster()
	cache.update(described(1, 5, -1), false, true, time.Unix(1, 0))
	for i, c := range []struct {
		tp   TopicPartition
		hint leaderAndEpoch
		want bool
	}{
		{tp0, leaderAndEpoch{1, epoch(4)}, false}, {tp0, leaderAndEpoch{1, epoch(5)}, false},
		{tp0, leaderAndEpoch{7, epoch(6)}, false}, {tp0, leaderAndEpoch{-1, epoch(6)}, false},
		{tp1, leaderAndEpoch{1, Epoch{}}, false}, {TopicPartition{"u", 0}, leaderAndEpoch{1, epoch(6)}, false},
		{tp0, leaderAndEpoch{0, epoch(6)}, true}, {tp1, leaderAndEpoch{1, epoch(0)}, true},
	} {
		got := cache.hint(c.tp, c.hint)
		if applied := cache.topics["t"].partitions[c.tp.Partition] == c.hint; got != c.want || applied != c.want {
			t.Errorf("hint %d: returned %t, applied %t", i, got, applied)
		}
	}
}

func TestHistoryKeepsTheNewestEpochs(t *testing.T) {
	var h history
	for e := range int32(maxEpochEntries + 1) {
		h.assign(e, int64(e))
	}
	if first, _ := h.first(); len(h.entries) != maxEpochEntries || first.epoch != 1 {
		t.Errorf("%d entries from %v", len(h.entries), first)
	}
}

package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// Traffic is counted per broker and per topic. A duplicate counts only as a request, and a failed batch as rejected
// bytes.
func TestTrafficCounts(t *testing.T) {
	t.Parallel()
	var tr traffic
	tr.produced(&ProduceResult{BaseOffset: 10, LastOffset: 14}, 100, false)
	tr.produced(&ProduceResult{BaseOffset: 10, LastOffset: 14}, 100, true)
	tr.produced(&ProduceResult{BaseOffset: partitionstate.NoOffset, LastOffset: partitionstate.NoOffset, Err: errors.New("no")}, 7, false)
	tr.fetched(&FetchedPartition{Records: log.Data{Length: 50}}, true)
	tr.fetched(&FetchedPartition{Err: errors.New("no")}, true)
	tr.fetched(&FetchedPartition{Records: log.Data{Length: 9}}, false)
	want := Traffic{
		RecordsIn: 5, BytesIn: 100, BytesRejected: 7, BytesOut: 50, BytesOutFollowers: 9, Produces: 3,
		ProducesFailed: 1, Fetches: 2, FetchesFailed: 1,
	}
	if got := tr.read(); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

// Only the busiest topics are listed, up to the limit. Each stays listed until its last partition is removed.
func TestTrafficListIsBounded(t *testing.T) {
	t.Parallel()
	var table trafficTable
	busy := func(topic string, bytes int64) { table.topics[topic].bytesIn.Add(bytes) }
	names := func(limit int) (out []string) {
		for _, l := range table.list(limit) {
			out = append(out, l.Topic)
		}
		return out
	}
	for i := range 40_000 {
		table.join(fmt.Sprintf("t%05d", i))
	}
	if got := names(3); got != nil {
		t.Fatalf("%v is listed without traffic", got)
	}
	for i := range 40_000 {
		busy(fmt.Sprintf("t%05d", i), int64(i+1))
	}
	first := []string{"t39997", "t39998", "t39999"}
	if got := names(3); !slices.Equal(got, first) {
		t.Fatalf("%v, want the busiest %v", got, first)
	}
	busy("t00000", 1<<40)
	if got := names(3); !slices.Equal(got, first) {
		t.Fatalf("%v, want as before %v", got, first)
	}
	table.join("t39998")
	table.leave("t39998")
	if got := names(3); !slices.Equal(got, first) {
		t.Fatalf("%v, want as before %v: one of its partitions is left", got, first)
	}
	table.leave("t39998")
	if got, want := names(3), []string{"t00000", "t39997", "t39999"}; !slices.Equal(got, want) {
		t.Fatalf("%v, want %v", got, want)
	}
	if got := names(0); len(got) != 3 {
		t.Fatalf("%v: a lower limit takes no place away", got)
	}
}

func TestPlacesInTheTrafficListGoToTheTopicsWithTheMostBytesInAndOut(t *testing.T) {
	t.Parallel()
	var table trafficTable
	want := func(limit int, topics string) {
		t.Helper()
		got := ""
		for _, listed := range table.list(limit) {
			got += listed.Topic
		}
		if got != topics {
			t.Errorf("with a limit of %d the topics are %q, want %q", limit, got, topics)
		}
	}
	for topic, bytes := range map[string][2]int64{"a": {5, 0}, "b": {6, 1}, "c": {4, 4}, "d": {1, 8}, "e": {0, 0}} {
		own := table.join(topic)
		own.bytesIn.Add(bytes[0])
		own.bytesOut.Add(bytes[1])
	}
	want(1, "d")
	want(2, "cd")
	table.join("d")
	table.leave("d") // one partition remains
	table.leave("e") // it had no place
	table.leave("unknown")
	want(2, "cd")
	table.leave("d")
	want(2, "bc")
	want(9, "abc")
}

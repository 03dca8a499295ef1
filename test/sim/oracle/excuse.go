package oracle

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
)

// Excuse names a situation in which the simulator accepts what would otherwise fail a seed.
type Excuse string

// Why a committed record may be missing.
const (
	UncleanElectionChosen Excuse = "lost: an unclean election was chosen"
	ReplicasNotCompared   Excuse = "lost: replicas are not compared"
	NoReachableCopy       Excuse = "lost: no reachable copy was left"
	EveryCopyDestroyed    Excuse = "lost: every copy was destroyed"
	DeletedOnFullDisk     Excuse = "lost: the topic was deleted on a full disk"
	DeletedByRequest      Excuse = "lost: DeleteRecords had removed the record"
)

// Why the remote log may give up an uploaded record that is not lost.
const (
	Superseded   Excuse = "given up: compaction had replaced the record"
	WrittenAgain Excuse = "given up: the leader has the record"
)

// Why a truncation of committed records may lack its event or its discarded records.
const (
	DiskFailed  Excuse = "no event: the disk failed during the truncation"
	DiskFull    Excuse = "not kept: the disk was full"
	CopiedAgain Excuse = "not kept: a compacted log is copied again"
)

// Why the user may not be told of a loss.
const (
	NoWitness   Excuse = "no warning: no node knew of the loss"
	NothingKept Excuse = "no finding: no disk keeps the lost records"
)

// ceilings has the percentage of seeds that may use each excuse. An excuse that becomes more common may be hiding a bug.
// The unit is seeds and not records, because one election can lose one record or a thousand.
var ceilings = []struct {
	excuse  Excuse
	percent int
}{
	{UncleanElectionChosen, 45},
	{ReplicasNotCompared, 20},
	{NoReachableCopy, 45},
	{EveryCopyDestroyed, 20},
	{DeletedOnFullDisk, 2},
	{DeletedByRequest, 5},
	{Superseded, 20},
	{WrittenAgain, 20},
	{DiskFailed, 3},
	{DiskFull, 5},
	{CopiedAgain, 60},
	{NoWitness, 50},
	{NothingKept, 35},
}

// Tally counts the excuses of many seeds. The zero value is ready to use, and is safe for concurrent use.
type Tally struct {
	mu    sync.Mutex
	seeds []map[Excuse]int
}

// AddSeed adds how often one seed has used each excuse.
func (t *Tally) AddSeed(uses map[Excuse]int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seeds = append(t.seeds, uses)
}

// Report returns a table of all excuses, and an error for each excuse that is above its ceiling.
func (t *Tally) Report() (table string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var text strings.Builder
	fmt.Fprintf(&text, "%9s %6s %8s  %s\n", "uses", "seeds", "ceiling", "excuse")
	for _, row := range ceilings {
		uses, seeds := 0, 0
		for _, seed := range t.seeds {
			if seed[row.excuse] > 0 {
				uses += seed[row.excuse]
				seeds++
			}
		}
		ceiling := allowedSeeds(row.percent, len(t.seeds))
		fmt.Fprintf(&text, "%9d %6d %8d  %s\n", uses, seeds, ceiling, row.excuse)
		if seeds > ceiling {
			err = errors.Join(err, fmt.Errorf("%d of %d seeds needed the excuse %q, want at most %d; find out what has "+
				"made it more common", seeds, len(t.seeds), row.excuse, ceiling))
		}
	}
	return text.String(), err
}

// allowedSeeds turns a percentage into a number of seeds. It adds three standard deviations, so that a short run does not
// fail by chance: 20% allows 6 of 10 seeds, and 127 of 500.
func allowedSeeds(percent, seeds int) int {
	share := float64(percent) / 100
	expected := share * float64(seeds)
	deviation := math.Sqrt(expected * (1 - share))
	return int(math.Ceil(expected + 3*deviation))
}

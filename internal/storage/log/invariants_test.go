//go:build invariants

package log

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// brokenInvariants maps the message of each assertion to a mistake that triggers it, in a log with the offsets 0 and 1
// in leader epoch 1.
var brokenInvariants = map[string]func(*Log){
	"P2: the high watermark 3 is outside [0, 2]": func(l *Log) {
		l.setHighWatermark(3)
		l.publish()
	},
	"P2: the last stable offset 1 is above the high watermark 0": func(l *Log) {
		l.checkView(&View{LastStableOffset: 1})
	},
	"P7: the active segment ends at 2, but the log at 1": func(l *Log) {
		l.checkView(&View{EndOffset: 1, active: l.active})
	},
	"the recovery point 3 is above the log end offset 2": func(l *Log) {
		l.durable.raiseRecoveryPoint(3)
		l.publish()
	},
	"1 of 0 directory changes count as synced": func(l *Log) {
		l.durable.dirSynced = 1
		l.durable.dirChanges = 0
		l.publish()
	},
	"offset 3 awaits a flush, but the log ends at 2": func(l *Log) {
		l.deferred.hold(2)
		l.publish()
		l.deferred.heldFrom = 3
		l.publish()
	},
	"the leader epochs": func(l *Log) {
		l.epochs.cache = leaderepoch.Cache{}
		l.publish()
	},
	"10001 transaction guards exceed the limit of 10000": func(l *Log) {
		l.producers.guards = txnGuards{}
		for id := range int64(maxGuards) {
			l.producers.guards[id] = nil
		}
		l.publish()
		l.producers.guards[maxGuards] = nil
		l.publish()
	},
	"P1: segment 3 follows segment 5": func(l *Log) { l.setSegments([]*logSegment{{base: 5}, {base: 3}}) },
	"segment 0 is damaged, but the log counts as intact": func(l *Log) {
		l.list.last().damage.Store(&[]damagedRange{})
		l.checkSegments(l.list.segs)
	},
	"P7: a batch starts at offset 4, but those below 5 are assigned": func(l *Log) {
		_ = l.store(nil, []batchInfo{{base: 2, last: 4, epoch: 1}, {base: 4, last: 4, epoch: 1}}, storeOptions{})
	},
	"P7: a batch starts at offset 1, but those below 2 are assigned": func(l *Log) {
		l.leo = 1
		l.checkBatches([]batchInfo{{base: 1, last: 1, epoch: 1}})
	},
	"P1: leader epoch 0 at offset 3 follows epoch 2": func(l *Log) {
		l.checkBatches([]batchInfo{{base: 2, last: 2, epoch: 2}, {base: 3, last: 3}})
	},
	"P7: the append at offset 1 failed, but the log ends at 2": func(l *Log) {
		l.leo = 1
		l.checkRolledBack(&batchInfo{base: 1})
	},
	"the segment at 0 is replaced by one at 1": func(l *Log) {
		l.checkReplacement(l.list.segs, []*logSegment{{base: 1}})
	},
	"the new segment at 0 follows that at 0": func(l *Log) { l.checkReplacement(l.list.segs, []*logSegment{{}, {}}) },
}

// A violation ends the process, so each mistake is made in a child process.
func expectViolations(t *testing.T, selected func(message string) bool) {
	const childVariable = "STELE_BROKEN_INVARIANT"
	if message := os.Getenv(childVariable); message != "" {
		x := newTester(t, DefaultConfig()).open()
		x.replicate(placedAt(batchA, 0, 1))
		brokenInvariants[message](x.log)
		return
	}
	for message := range brokenInvariants {
		if !selected(message) {
			continue
		}
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), childVariable+"="+message)
		output, err := child.CombinedOutput()
		want := "invariant violated: log /data/t-0: " + message
		if err == nil || !strings.Contains(string(output), want) {
			t.Errorf("the process ended with %v and printed %.200q, want a failure with %q", err, output, want)
		}
	}
}

func TestAViolatedGuaranteeEndsTheProcess(t *testing.T) {
	expectViolations(t, func(message string) bool { return strings.HasPrefix(message, "P") })
}

func TestAnInconsistentPartOfALogEndsTheProcess(t *testing.T) {
	expectViolations(t, func(message string) bool { return !strings.HasPrefix(message, "P") })
}

package consumer

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// resets returns and forgets the reset events.
func (v *virtualCluster) resets() string {
	var lines []string
	for _, ev := range v.reader.events {
		lines = append(lines, strings.TrimPrefix(ev.String(), "t-0: "))
	}
	v.reader.events = nil
	return strings.Join(lines, "; ")
}

// Each fault hits a consumer at 10@5. The outcome is the events, or the error and the event of SeekToNearest.
func TestResetPolicies(t *testing.T) {
	deleteRecords := func(v *virtualCluster) { v.logs[0].start, v.logs[0].hw, v.logs[0].end = 15, 20, 20 }
	truncate := func(v *virtualCluster) { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 7}}, 20) }
	forgetEpochs := func(v *virtualCluster) { v.logs[0].elect(2, 6, []epochEntry{{4, 0}}, 20); v.logs[0].start = 2 }
	recreate := func(v *virtualCluster) {
		v.id = [16]byte{2}
		v.logs[0].elect(1, 0, []epochEntry{{0, 0}}, 20)
		v.logs[0].start = 2
	}
	rollBack := func(v *virtualCluster) { v.logs[0].elect(1, 4, []epochEntry{{3, 0}, {4, 6}}, 20) }
	const (
		below     = "below-log-start, log [15, 20), "
		truncated = "moved from 10@5 to 7@5: truncated, 3 repeated"
		unknown   = "moved from 10@5 to 2@4: truncated, log [2, 20), 8 repeated"
		recreated = "moved from 10@5 to 2@0: topic-recreated, log [2, 20)"
	)
	byDuration := ResetByDuration(time.Hour)
	for i, c := range []struct {
		fault       func(*virtualCluster)
		policy      ResetPolicy
		err, events string
	}{
		{deleteRecords, ResetEarliest, "", "moved from 10@5 to 15@5: " + below + "5 skipped"},
		{deleteRecords, ResetNearest, "", "moved from 10@5 to 15@5: " + below + "5 skipped"},
		{deleteRecords, ResetLatest, "", "moved from 10@5 to 20@5: " + below + "10 skipped"},
		{deleteRecords, byDuration, "", "waiting at 10@5: no-record-yet, log [15, 20)"},
		{deleteRecords, ResetNone, "position 10@5 of t-0 is out of range: the log holds [15, 20)",
			"moved from 10@5 to 15@5: " + below + "5 skipped"},
		{truncate, ResetLatest, "", truncated},
		{truncate, ResetNone, "t-0 was truncated below the position 10@5: the log differs from offset 7 on", truncated},
		{forgetEpochs, ResetNearest, "", unknown},
		{forgetEpochs, ResetNone, "t-0 was truncated below the position 10@5", unknown},
		{recreate, ResetEarliest, "", recreated},
		{recreate, ResetLatest, "", "moved from 10@5 to 20@0: topic-recreated, log [2, 20), 18 skipped"},
		{recreate, ResetNone, "the topic of t-0 was deleted and recreated; position 10@5 belongs to the old topic",
			recreated},
		{rollBack, ResetEarliest, "",
			"moved from 10@5 to 4@3: truncated (the log may differ further down), 6 repeated"},
	} {
		virtually(t, fmt.Sprint(i, " ", c.policy), func(t *testing.T, v *virtualCluster) {
			v.logs[0].entries = []epochEntry{{3, 0}, {5, 4}}
			v.scriptedCluster.commits[0] = scriptedCommit{0, -1, ""}
			v.assign(func(o *Options) { o.Reset = c.policy }, tp0)
			v.wantRecords(time.Second, 10)
			v.set(func() { c.fault(v) })
			_, errs := v.consume(5 * time.Second)
			if c.err != "" {
				v.want("error", errs[0], "consumer: "+c.err)
				v.want("position", wantError[*OffsetOutOfRangeError](t, errs[0], nil).Position, "10@5")
				v.ok(v.SeekToNearest(tp0))
				_, errs = v.consume(time.Second)
			}
			v.ok(errors.Join(errs...))
			v.want("counted", v.Stats().Resets[v.reader.events[0].Cause], "1")
			v.want("events", v.resets(), c.events)
			v.want("transient errors", v.Stats().Transient, "0")
		})
	}
}

func TestSeeks(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.logs[0].start = 2
		v.assign(func(o *Options) { o.Reset = ResetLatest }, tp0)
		step := func(err error, records int, events string) {
			t.Helper()
			v.ok(err)
			v.wantRecords(time.Second, records)
			v.want("events", v.resets(), events)
		}
		step(nil, 0, "moved from no position to 10@5: no-committed-offset, log [2, 10), 8 skipped")
		step(v.SeekToBeginning(tp0), 8, "moved from 10@5 to 2@5: seek, log [2, 10), 8 repeated")
		step(v.Seek(tp0, Position{10, epoch(5)}), 0, "")
		step(v.SeekToNearest(tp0), 0, "")
		step(v.Seek(tp0, Position{Offset: 0}), 0, "moved from 10@5 to 0: seek, 10 repeated; "+
			"moved from 0 to 10@5: below-log-start, log [2, 10), 10 skipped")
		step(v.Seek(tp0, Position{Offset: 11}), 0, "moved from 10@5 to 11: seek, 1 skipped; "+
			"moved from 11 to 10@5: above-log-end, log [2, 10), 1 repeated")
		step(v.Seek(tp0, Position{12, epoch(5)}), 0, "moved from 10@5 to 12@5: seek, 2 skipped; "+
			"moved from 12@5 to 10@5: truncated, 2 repeated")
		step(v.SeekToEnd(tp0), 0, "staying at 10@5: seek, log [2, 10)")
		if v.Seek(tp0, Position{Offset: -1}) == nil {
			t.Error("a negative offset was accepted")
		}
		wantError[*NotAssignedError](t, v.SeekToEnd(tp1), nil)
	})
	virtually(t, "to the nearest offset", func(t *testing.T, v *virtualCluster) {
		v.scriptedCluster.commits[1] = scriptedCommit{11, -1, ""}
		v.assign(func(o *Options) { o.Reset = ResetNone }, tp0, tp1)
		v.idle(time.Second)
		v.ok(errors.Join(v.SeekToNearest(tp0), v.SeekToNearest(tp1)))
		v.want("positions", []Position{v.position(tp0), v.position(tp1)}, "[0@5 10@5]")
	})
	virtually(t, "by duration", func(t *testing.T, v *virtualCluster) {
		v.logs[0].stamp = func(offset int64) int64 { return v.began.UnixMilli() - 1000*(20-offset) }
		v.assign(func(o *Options) { o.Reset = ResetByDuration(8 * time.Second) }, tp0)
		v.wantRecords(2500*ms, 0)
		v.want("lookups", timesOf[*kmsg.ListOffsetsRequest](v), "[0s 0s 0s 1s 2s]")
		v.grow(0, 15)
		v.wantRecords(time.Second, 3)
		v.want("events", v.resets(), "waiting at no position: no-record-yet, log [0, 10); "+
			"moved from no position to 12@5: no-committed-offset, log [0, 10), 12 skipped")
	})
}

// The log start and end offsets of a reset come from one leader, so a failure restarts the lookup.
func TestLookupRestartsAfterAFailure(t *testing.T) {
	timestamps := func(v *virtualCluster) (all []string) {
		requests, times := sent[*kmsg.ListOffsetsRequest](v)
		for i, q := range requests {
			all = append(all, fmt.Sprint(q.Topics[0].Partitions[0].Timestamp, "@", times[i]))
		}
		return all
	}
	virtually(t, "retriable", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.ListOffsets, codeTimedOut, codeNone, codeTimedOut)
		v.assign(nil, tp0)
		v.wantRecords(time.Second, 10)
		v.want("lookups", timestamps(v), "[-2@0s -2@100ms -1@100ms -2@200ms -1@200ms]")
	})
	virtually(t, "unknown offset", func(t *testing.T, v *virtualCluster) {
		unknown := map[int64]bool{-1: true, -2: true}
		edit(v, func(q *kmsg.ListOffsetsRequest, r *kmsg.ListOffsetsResponse) {
			if at := q.Topics[0].Partitions[0].Timestamp; unknown[at] {
				r.Topics[0].Partitions[0].Offset, unknown[at] = -1, false
			}
		})
		v.assign(nil, tp0)
		v.wantRecords(time.Second, 10)
		v.want("lookups", timestamps(v), "[-2@0s -2@100ms -1@100ms -2@200ms -1@200ms]")
	})
	virtually(t, "denied", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.ListOffsets, codeTopicDenied)
		v.assign(nil, tp0)
		_, errs := v.consume(time.Second)
		v.want("offset", wantError[*PartitionError](t, errors.Join(errs...), kerr.TopicAuthorizationFailed).Offset,
			"unknown")
		v.want("lookups", timestamps(v), "[-2@0s -2@100ms -1@100ms]")
	})
}

func TestTransientOutOfRangeKeepsThePosition(t *testing.T) {
	for _, start := range []Position{{Offset: 0}, {Offset: 10}, {10, epoch(5)}} {
		for _, version := range []int16{2, 3} {
			virtually(t, fmt.Sprint(start, " v", version), func(t *testing.T, v *virtualCluster) {
				v.max[kmsg.OffsetForLeaderEpoch.Int16()] = version
				v.fail(kmsg.Fetch, codeOffsetOutOfRange)
				v.scriptedCluster.commits[0] = scriptedCommit{start.Offset, toWire(start.Epoch), ""}
				v.assign(nil, tp0)
				v.wantRecords(200*ms, 10-int(start.Offset))
				v.want("outcome", []any{v.resets(), v.Stats().Transient, timesOf[*kmsg.FetchRequest](v)[1]},
					"[ 1 100ms]")
				v.want("validated", timesOf[*kmsg.OffsetForLeaderEpochRequest](v) != nil,
					fmt.Sprint(version == 3 && start.Epoch.known))
			})
		}
	}
}

func TestResetsAreLogged(t *testing.T) {
	last := func(v *virtualCluster) string {
		v.consume(time.Second)
		lines := strings.Split(strings.TrimSpace(v.logged()), "\n")
		return regexp.MustCompile(`^time=\S+ | topic=.* leaderEpoch=\d+`).ReplaceAllString(lines[len(lines)-1], "")
	}
	virtually(t, "in a group", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.want("no commit", last(v), `level=WARN msg="position reset" group=g`)
		v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 7}}, 7) })
		v.want("truncation", last(v), `level=WARN msg="position reset" group=g divergent=7 atMost=false repeated=3`)
	})
	virtually(t, "alone", func(t *testing.T, v *virtualCluster) {
		v.assign(func(o *Options) { o.GroupID, o.Reset, o.OnReset = "", ResetLatest, nil }, tp0)
		v.want("no commit", last(v), `level=INFO msg="position reset" skipped=10`)
		v.ok(v.Seek(tp0, Position{Offset: 9}))
		v.want("seek", last(v), `level=INFO msg="position set" repeated=1`)
	})
	virtually(t, "when only the history differs", func(t *testing.T, v *virtualCluster) {
		v.logs[0].entries = []epochEntry{{3, 0}, {5, 10}}
		v.scriptedCluster.commits[0] = scriptedCommit{10, 4, consumedMark}
		v.assign(nil, tp0)
		v.want("log", last(v), `level=WARN msg="position kept" group=g`)
		v.want("events", v.resets(), "staying at 10@4: history-differs (the log may differ further down)")
		v.want("position", v.position(tp0), "10@3")
	})
}

// Records that a deposed leader sent, and that the program takes after the leader change, are validated too.
func TestRecordsTakenAfterALeaderChangeAreValidated(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		f, err := v.Poll(v.within(time.Second))
		v.ok(err)
		v.resets()
		for r := range f.Records() {
			if r.Offset == 2 {
				v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 7}}, 20) })
				v.idle(time.Second)
			}
		}
		v.want("next", v.take(1), "[0:7]")
		v.want("events", v.resets(), "moved from 10@5 to 7@5: truncated, 3 repeated")
	})
}

// An error that concerns the fetch position waits until the buffered records before it are consumed.
func TestBufferedRecordsComeBeforeAFetchError(t *testing.T) {
	for name, c := range map[string]struct {
		fault  func(l *scriptedLog)
		events string
	}{
		"out of range": {
			func(l *scriptedLog) { l.start, l.hw, l.end = 15, 15, 15 },
			"moved from 10@5 to 15@5: below-log-start, log [15, 15), 5 skipped",
		},
		"diverging": {func(l *scriptedLog) { l.hw, l.end = 7, 7 }, "moved from 10@5 to 7@5: truncated, 3 repeated"},
	} {
		virtually(t, name, func(t *testing.T, v *virtualCluster) {
			v.assign(func(o *Options) { o.CheckOnFetch = true }, tp0)
			v.take(1)
			v.resets()
			v.fetches()
			v.set(func() { c.fault(v.logs[0]) })
			v.idle(time.Second)
			v.want("fetches while records are buffered", v.fetches(), "[]")
			v.wantRecords(ms, 9)
			v.want("events", v.resets(), c.events)
		})
	}
}

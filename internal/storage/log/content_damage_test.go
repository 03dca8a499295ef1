package log

import (
	"testing"
)

func TestALogMayBeCompactedIfItsPolicyOrItsHistorySaysSo(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*tester)
		want    bool
	}{
		"no compaction":        {func(*tester) {}, false},
		"the policy":           {func(x *tester) { x.log.SetConfig(Config{Cleanup: CleanupCompact}) }, true},
		"a cleaner checkpoint": {func(x *tester) { x.close().open(clean, func(o *Options) { o.CleanedTo = 1 }) }, true},
		"a compacted source":   {func(x *tester) { succeed(t, x.log.RestartCopy(Removal{5, 1}, 0, "test")) }, true},
	} {
		x := newTester(t, DefaultConfig()).open()
		x.append(batchA)
		c.prepare(x)
		expect(t, "MayBeCompacted with "+name, x.viewUntilEnd(t).MayBeCompacted(), c.want)
	}
}

func TestADigestIsRefusedForKnownDamageThatItsHeadersDoNotShow(t *testing.T) {
	x := newReplica(t, 2)
	x.flip(0, 2*replicaBatch-1, 1)
	x.scrub()
	_, err := x.viewUntilEnd(t).Digest(0, 6)
	expectCause(t, "the error", err, errDamaged)
}

func TestADigestIgnoresTheSegmentAfterItsRange(t *testing.T) {
	x := newReplica(t, 2)
	want := must(x.viewUntilEnd(t).Digest(0, 12))
	x.flip(12, magicByte, 0xff)
	got, err := x.viewUntilEnd(t).Digest(0, 12)
	succeed(t, err)
	expect(t, "the digest", got, want)
}

func TestAScanToTheEndOfASegmentNoticesARaisedBaseOffset(t *testing.T) {
	for name, c := range map[string]struct {
		batch int
		mask  byte
	}{
		"to that of the last batch": {2, 6 ^ 9},
		"into the next segment":     {3, 9 ^ 10},
	} {
		x := newReplica(t, 2)
		x.flip(0, c.batch*replicaBatch+lowestBaseOffsetByte, c.mask)
		_, _, err := scanOffsets(x.viewUntilEnd(t), 0, 12)
		expectErrorType[*CorruptError](t, "the scan of a batch raised "+name, err)
	}
}

func TestAScanThatEndsInAGapOmitsTheBatchAfterIt(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.replicate(recordsAt(0, 5, 6))
	offsets, _, err := scanOffsets(x.viewUntilEnd(t), 0, 5)
	succeed(t, err)
	expect(t, "the list of batches", offsets, "[0]")
}

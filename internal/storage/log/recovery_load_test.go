package log

import (
	"os"
	"testing"

	"github.com/stelelog/stele/internal/storage/segment"
)

func TestSegmentsAreClassifiedByWhatIsOnDisk(t *testing.T) {
	const sealed, active = 0, 12
	shorten := func(base int64, bytes int) func(*tester) {
		return func(x *tester) {
			data := x.file(segment.LogName(base))
			x.put(segment.LogName(base), data[:len(data)-bytes])
		}
	}
	emptyActive := func(x *tester) {
		for _, name := range []string{segment.LogName(active), segment.IndexName(active),
			segment.TimeIndexName(active)} {
			x.put(name, nil)
		}
	}
	for name, c := range map[string]struct {
		base, recoveryPoint int64
		change              func(*tester)
		want                segmentCondition
	}{
		"a sealed segment":                      {sealed, 24, func(*tester) {}, segmentIntact},
		"an active segment":                     {active, 24, func(*tester) {}, segmentIntact},
		"an active segment that ends too early": {active, 27, func(*tester) {}, segmentBadEnd},
		"a torn active segment":                 {active, 24, shorten(active, 1), segmentBadEnd},
		"a torn sealed segment":                 {sealed, 24, shorten(sealed, 1), segmentBadIndexes},
		"an emptied sealed segment":             {sealed, 24, shorten(sealed, 4*replicaBatch), segmentEmptied},
		"an unused active segment":              {active, active, emptyActive, segmentUnused},
		"an emptied active segment":             {active, 24, emptyActive, segmentBadEnd},
		"a segment without index": {
			sealed, 24, func(x *tester) { x.remove(segment.IndexName(sealed)) }, segmentBadIndexes,
		},
		"a segment with a torn transaction index": {
			sealed, 24, func(x *tester) { x.put(segment.TxnIndexName(sealed), []byte{0}) }, segmentBadIndexes,
		},
	} {
		x := newReplica(t, 2).close()
		c.change(x)
		file, err := x.fs.OpenFile(x.dir+"/"+segment.LogName(c.base), os.O_RDONLY, 0)
		succeed(t, err)
		d := &loader{
			l:      &Log{o: x.options()},
			segs:   []*logSegment{{base: c.base, file: file}},
			states: []segmentState{emptyState(c.base)},
		}
		d.l.o.RecoveryPoint = c.recoveryPoint
		next := noNextSegment
		if c.base == sealed {
			next = active
		}
		condition, _, err := d.classifySegment(0, next)
		succeed(t, err)
		expect(t, "the condition of "+name, condition, c.want)
	}
}

package tier

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

func TestChainChoosesTheObjectsOfOneHistory(t *testing.T) {
	object := func(name string, start, end int64, epoch, uploader int32) foundObject {
		return foundObject{
			Entry: Entry{Object: name, Start: start, End: end}, uploader: uploader, epochs: epochs(t, int64(epoch),
				start),
		}
	}
	for name, c := range map[string]struct {
		objects []foundObject
		known   leaderepoch.Cache
		want    string // for offsets 10 to 29; * marks a partial entry, and one without a name is lost
	}{
		"no object": {want: "[*10-30]"},
		"adjacent objects": {
			objects: []foundObject{object("a", 10, 20, 0, 0), object("b", 20, 30, 1, 1)}, want: "[a10-20 b20-30]",
		},
		"gaps": {
			objects: []foundObject{object("a", 15, 20, 0, 0)}, want: "[*10-15 a15-20 *20-30]",
		},
		"an object beyond both ends": {objects: []foundObject{object("a", 0, 40, 0, 0)}, want: "[a*10-30]"},
		"an object below the range":  {objects: []foundObject{object("a", 0, 10, 0, 0)}, want: "[*10-30]"},
		"a truncated history": {
			objects: []foundObject{object("a", 10, 28, 0, 0), object("b", 20, 30, 1, 1)}, want: "[a*10-20 b20-30]",
		},
		"a second upload": {
			objects: []foundObject{object("new", 10, 30, 0, 2), object("old", 10, 30, 0, 1)}, want: "[new10-30]",
		},
		"a higher epoch before a lower one": {
			objects: []foundObject{object("a", 10, 20, 2, 2), object("b", 20, 30, 1, 1)}, want: "[*10-20 b20-30]",
		},
		"another epoch than the log's": {
			objects: []foundObject{object("ours", 10, 30, 1, 1), object("theirs", 10, 30, 2, 2)},
			known:   epochs(t, 1, 0), want: "[ours10-30]",
		},
	} {
		var entries []string
		for _, e := range chain(c.objects, offsetRange{10, 30}, c.known) {
			label := e.Object
			if e.Partial {
				label += "*"
			}
			entries = append(entries, fmt.Sprintf("%s%d-%d", label, e.Start, e.End))
		}
		if got := fmt.Sprint(entries); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestTheObjectCheckCollectsOnlyObjectsThatCannotBeAnOnlyCopy(t *testing.T) {
	m := &Manifest{KeepBelowEpoch: 3}
	for name, want := range map[string]bool{
		objectName(0, 3, segmentSuffix): true, objectName(0, 3, pageSuffix): true,
		objectName(0, 2, segmentSuffix): false, objectName(0, 3, replacedSuffix): false,
		manifestName: false, "notes.txt": false,
	} {
		if got := m.mayCollect(name); got != want {
			t.Errorf("mayCollect(%s) is %t, want %t", name, got, want)
		}
	}
}

func TestAnUnreadablePageProtectsTheObjectsWithItsOffsets(t *testing.T) {
	referenced := contents{unreadable: []Damage{{From: 10, To: 20}}}
	for start, want := range map[int64]bool{9: false, 10: true, 19: true, 20: false} {
		if got := referenced.mayReference(objectName(start, 0, segmentSuffix)); got != want {
			t.Errorf("the object at offset %d: got %t, want %t", start, got, want)
		}
	}
}

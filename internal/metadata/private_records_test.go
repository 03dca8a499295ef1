package metadata

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

func TestPrivateRecordsKeepTheirStoredIDs(t *testing.T) {
	t.Parallel()
	want := []string{
		"1 DeletedTopic", "2 forgottenTopic", "3 MirrorLink", "4 removedMirrorLink", "5 MirroredTopic",
		"6 forgottenMirror", "7 ProducerIDMove", "8 ClusterState", "9 topicRestore", "10 removedBroker",
		"11 handoverList",
	}
	seen := map[any]bool{}
	for i, row := range privateTypes {
		got := fmt.Sprint(row.id, " ", row.goType.Name())
		if i < len(want) && got != want[i] {
			t.Errorf("row %d is %q, want %q", i, got, want[i])
		}
		if seen[row.id] || seen[row.goType] {
			t.Errorf("%q repeats an earlier row, want a new ID and a new Go type", got)
		}
		seen[row.id], seen[row.goType] = true, true
	}
}

func TestUnreadablePrivateRecordFailsTheReplay(t *testing.T) {
	t.Parallel()
	for name, value := range map[string][]byte{"no type": {}, "unknown type": {0x7f, 0, 0}, "truncated": {0, 1, 0}} {
		rec := &NoOpRecord{Unknown: schema.Tags{{Number: extension.TagPrivateRecord.Number, Value: value}}}
		if NewDelta(EmptyImage()).Replay(rec, 0) == nil {
			t.Errorf("%s: the record was replayed, want an error", name)
		}
	}
}

func TestFormatCheckRejectsThePrivateRecordsOfADevelopmentBuild(t *testing.T) {
	t.Parallel()
	current := ProducerIDMove{To: 1}.Record()
	if err := checkFormat(t, current, &NoOpRecord{}); err != nil {
		t.Errorf("got %v for current records, want no error", err)
	}
	pause := &ConfigRecord{ResourceType: ResourceBroker, Name: "log.retention.paused.until.ms", Value: new("1")}
	if err := checkFormat(t, pause); !errors.Is(err, errDevelopmentBuild) {
		t.Errorf("got %v for state in a setting, want an error about a development build", err)
	}
	old := &NoOpRecord{Unknown: schema.Tags{{Number: 32110}}}
	if err := checkFormat(t, old, current); !errors.Is(err, errDevelopmentBuild) {
		t.Errorf("got %v, want an error about a development build", err)
	}
}

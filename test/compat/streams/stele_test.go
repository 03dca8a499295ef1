package streams

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness/inprocess"
)

const recording = "testdata/kafka.txt"

// differences has Stele's result for the steps in which it deliberately differs from Kafka.
var differences = map[string]string{
	// Clients stop for good after Kafka's GROUP_ID_NOT_FOUND, and join again after this error.
	"invalid: a at epoch 1":  "ErrorCode=UNKNOWN_MEMBER_ID AcceptableRecoveryLag=-1",
	"invalid: a at epoch -1": "ErrorCode=UNKNOWN_MEMBER_ID AcceptableRecoveryLag=-1",

	"members: a repeats its previous epoch": "MemberEpoch=3 " + parameters +
		" ActiveTasks[{SubtopologyID=0 Partitions#1}]",
	"epochs: c brings a new topology to the empty group": "MemberEpoch=6 " + parameters +
		" ActiveTasks[{SubtopologyID=changed Partitions#2}]",
}

const parameters = "TaskOffsetIntervalMillis=60000 AcceptableRecoveryLag=10000"

func startStele(t *testing.T, dir string, more ...string) *node.Node {
	return inprocess.Run(t, inprocess.Options{Dir: dir, Settings: slices.Concat(settings, more)})
}

// compare checks a transcript against the recording, in which instead replaces the results of some steps.
func compare(t *testing.T, lines []string, instead map[string]string) {
	text, err := os.ReadFile(recording)
	if err != nil {
		t.Fatal(err)
	}
	recorded := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(recorded) != len(lines) {
		t.Fatalf("%d steps, but %d are recorded", len(lines), len(recorded))
	}
	for i, want := range recorded {
		step := want[:strings.LastIndex(want, ": ")]
		if result, differs := instead[step]; differs {
			if want == step+": "+result {
				t.Errorf("%s is no longer a difference", step)
			}
			want = step + ": " + result
		}
		if lines[i] != want {
			t.Errorf("\n got: %s\nwant: %s", lines[i], want)
		}
	}
}

func TestResponsesMatchKafka(t *testing.T) {
	t.Parallel()
	compare(t, transcript(t, startStele(t, t.TempDir()).Addr("PLAINTEXT").String()), differences)
}

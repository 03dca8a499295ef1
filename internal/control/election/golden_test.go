package election

import (
	"encoding/json"
	"flag"
	"testing"

	"github.com/stelelog/stele/test/harness/frozen"
)

var update = flag.Bool("update", false, "rewrite testdata/golden.txt")

func TestTheResponseOfTheCallLeaderlessMatchesItsGoldenText(t *testing.T) {
	encoded, err := json.Marshal(frozen.Populate(new(Status)))
	if err != nil {
		t.Fatal(err)
	}
	frozen.Expect(t, "*election.Status: "+string(encoded)+"\n", *update)
}

//go:build chaos

package chaos

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
)

func TestDoctorsAdviceFreesADiskThatIsFullOfActiveSegments(t *testing.T) {
	disk := smallDisk(t, 64)
	n := newNode(t, "log.dir.soft.limit.bytes=8388608", "log.dir.reserve.bytes=8388608")
	n.data = filepath.Join(disk, "data")
	n.start()
	n.mustAck("other", "kept")
	createTopics(t, n, 2, 1, "logs")
	f := &filler{t: t, n: n, history: newHistory()}
	t.Log(f.untilFull("logs", 48<<10, 3000))

	command := func(line string) *exec.Cmd {
		return exec.CommandContext(t.Context(), stele, append(strings.Fields(line), "-b", n.addr())...)
	}
	awaitDoctor := func(wantFull bool) (printed string) {
		n.eventually(time.Minute, time.Second, func() error {
			out, _ := command("doctor --output json").Output() // it exits with 1 if it has findings
			printed = string(out)
			isFull := strings.Contains(printed, `"disk-full"`)
			return harness.Expect(printed != "" && isFull == wantFull, "want disk-full to be %v, got %s", wantFull, printed)
		})
		return printed
	}
	printed := awaitDoctor(true)
	steps := regexp.MustCompile("`stele (config set [^`]+)`").FindAllStringSubmatch(printed, -1)
	if len(steps) != 2 {
		t.Fatalf("want two commands in the advice, got %s", printed)
	}
	for _, step := range steps {
		if out, err := command(step[1] + " --yes").CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", step[0], err, out)
		}
		awaitDoctor(false)
	}
	f.untilWritable("after the advice was followed", "logs")
	starts, err := kadm.NewClient(n.client()).ListStartOffsets(t.Context(), "other")
	if start, found := starts.Lookup("other", 0); err != nil || !found || start.Offset != 0 {
		t.Errorf("got %+v and the error %v, want the other topic to keep its records", start, err)
	}
}

package cli

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/test/harness"
)

// openTerminal returns both ends of a pseudo-terminal.
func openTerminal(t *testing.T) (user, program *os.File) {
	t.Helper()
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Skipf("this system has no pseudo-terminals: %v", err)
	}
	user = os.NewFile(uintptr(fd), "/dev/ptmx")
	t.Cleanup(func() { user.Close() })
	if err := user.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	program, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return user, program
}

func TestACommandInATerminalShowsThePreviewAndFollowsTheAnswer(t *testing.T) {
	addr := sharedNode(t)
	if r := runAt(addr, "", "topic", "create", "asked"); r.status != 0 {
		t.Fatalf("got %+v, want a new topic", r)
	}
	// Each preview also shows that the earlier answers have kept the topic.
	for _, step := range []struct {
		answer string
		status int
	}{{"n", 1}, {"", 1}, {"y", 0}} {
		user, program := openTerminal(t)
		status := make(chan int, 1)
		go func() {
			status <- execute(t.Context(), []string{"-b", addr, "topic", "delete", "asked"}, program, program, program)
		}()
		shown, err := bufio.NewReader(user).ReadString(']')
		if err != nil {
			t.Fatalf("got %q and %v, want a question", shown, err)
		}
		harness.Contains(t, shown, "Would delete topic asked", "Delete these topics? [y/N]")
		fmt.Fprintln(user, step.answer)
		if got := <-status; got != step.status {
			t.Fatalf("the answer %q gave the status %d, want %d", step.answer, got, step.status)
		}
	}
	if r := runAt(addr, "", "topic", "delete", "asked", "--yes"); r.status != 1 {
		t.Errorf("got %+v, want the topic to be deleted already", r)
	}
}

func TestApplyDeletesNothingThatItsPreviewHasNotShown(t *testing.T) {
	t.Parallel()
	addr := startWithGroups(t).Addr("PLAINTEXT").String()
	outputAt(t, addr, "topic", "create", "old")
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	must(t, os.WriteFile(file, []byte("topics: {}"), 0o600))

	user, program := openTerminal(t)
	status := make(chan int, 1)
	go func() {
		args := []string{"-b", addr, "apply", file, "--prune", "--delete-records"}
		status <- execute(t.Context(), args, program, program, program)
	}()
	shown, err := bufio.NewReader(user).ReadString('?')
	must(t, err)
	harness.Contains(t, shown, "- topic old", "Make these changes?")

	outputAt(t, addr, "topic", "create", "meanwhile")
	fmt.Fprintln(user, "y")
	if got := <-status; got != 1 {
		t.Errorf("got the status %d, want 1, because the cluster has changed since the preview", got)
	}
	harness.Contains(t, outputAt(t, addr, "topic", "list"), "old", "meanwhile")
}

func TestEscapeSequencesOfARecordReachAPipeButNoTerminal(t *testing.T) {
	addr := sharedNode(t)
	const hostile = "\x1b]52;c;cm0gLXJm\a\u009b2J\rgrüße"
	runAt(addr, "", "topic", "create", "escapes")
	runAt(addr, hostile+"\n", "produce", "escapes")
	consume := []string{"consume", "escapes", "--from", "earliest", "--count", "1"}
	if r := runAt(addr, "", consume...); r.out != hostile+"\n" {
		t.Errorf("a pipe has got %q, want the record unchanged", r.out)
	}
	for _, args := range [][]string{consume, {"find", "escapes"}, {"apply", hostile}} {
		user, program := openTerminal(t)
		execute(t.Context(), append([]string{"-b", addr}, args...), program, program, program)
		var shown string
		for lines := bufio.NewReader(user); !strings.Contains(shown, "grüße"); {
			var err error
			if shown, err = lines.ReadString('\n'); err != nil {
				t.Fatalf("%s: got %v, want a line with the text", args[0], err)
			}
		}
		harness.Contains(t, shown, `\u001b]52;c;cm0gLXJm\u0007\u009b2J\u000dgrüße`)
	}
}

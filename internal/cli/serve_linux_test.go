package cli

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

func openPipe(t *testing.T) (reader, writer *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reader.Close(); writer.Close() })
	if err := reader.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return reader, writer
}

func TestOnlyADevelopmentNodeInATerminalPrintsAWelcomeInsteadOfItsLog(t *testing.T) {
	for name, c := range map[string]struct {
		open     func(*testing.T) (user, program *os.File)
		flags    []string
		welcomes bool
	}{
		"a terminal": {openTerminal, nil, true},
		"a pipe":     {openPipe, nil, false},
		"a log flag": {openTerminal, []string{"--log-level", "info"}, false},
		"a setting":  {openTerminal, []string{"--set", "num.partitions=2"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			address, dir := fmt.Sprint("127.0.0.1:", harness.FreePort(t)), t.TempDir()
			t.Setenv("STELE_LISTENERS", fmt.Sprintf("PLAINTEXT://%s,CONTROLLER://127.0.0.1:%d", address, harness.FreePort(t)))
			t.Setenv("STELE_HTTP_LISTEN", "127.0.0.1:0")
			user, program := c.open(t)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			go func() {
				defer program.Close()
				execute(ctx, append([]string{"serve", "--data-dir", dir}, c.flags...), program, program, program)
			}()
			var shown strings.Builder
			for lines := bufio.NewScanner(user); lines.Scan(); {
				fmt.Fprintln(&shown, lines.Text())
				if strings.Contains(lines.Text(), "msg=ready") || strings.Contains(lines.Text(), "Ctrl-C") {
					stop()
				}
			}
			wanted, unwanted := []string{"msg=ready", "this node won the election"}, "Ctrl-C"
			if c.welcomes {
				wanted, unwanted = []string{"-b " + address + " produce", "http://127.0.0.1:", dir, "Ctrl-C"}, "level=INFO"
			}
			harness.Contains(t, shown.String(), wanted...)
			if strings.Contains(shown.String(), unwanted) {
				t.Errorf("want no %q in:\n%s", unwanted, &shown)
			}
		})
	}
}

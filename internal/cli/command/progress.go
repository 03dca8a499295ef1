package command

import (
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
)

// ThrottledProgress returns a function that prints a line to standard error, at most every two seconds. It is safe for
// concurrent use.
func (e *Env) ThrottledProgress() func(format string, args ...any) {
	var mu sync.Mutex
	last := time.Now()
	return func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(last) >= 2*time.Second {
			last = time.Now()
			fmt.Fprintf(e.Err, format+"\n", args...)
		}
	}
}

// ProgressOnChange is PrintProgress, but omits a line that repeats the previous line.
func (e *Env) ProgressOnChange() admin.Progress {
	var previous string
	return func(line string) {
		if line != previous {
			e.PrintProgress(line)
		}
		previous = line
	}
}

// PrintProgress is an admin.Progress. It uses standard error, so that standard output has only the result.
func (e *Env) PrintProgress(line string) { fmt.Fprintln(e.Err, humanize.OneLine(line)) }

// WaitProgressInterval is the least time between two progress lines of a command that waits, as doctor --wait.
const WaitProgressInterval = 5 * time.Second

package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// ErrStopTimeout means that a process did not exit in time after SIGTERM and was killed.
var ErrStopTimeout = errors.New("the process did not exit in time after SIGTERM")

// Process is a started child process. On Linux it is killed when the test binary exits.
type Process struct {
	Cmd  *exec.Cmd
	Done <-chan struct{} // closed after the exit; Cmd.ProcessState is valid from then on
	err  error           // the result of Cmd.Wait
}

func start(cmd *exec.Cmd) (*Process, error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = childAttributes()
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	done := make(chan struct{})
	p := &Process{Cmd: cmd, Done: done}
	go func() {
		p.err = cmd.Wait()
		close(done)
	}()
	return p, nil
}

// StartProcess starts cmd and appends its standard output and standard error to the file at logPath.
func StartProcess(cmd *exec.Cmd, logPath string) (*Process, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	return start(cmd)
}

// Pid returns the process ID, or 0 if p is nil.
func (p *Process) Pid() int {
	if p == nil {
		return 0
	}
	return p.Cmd.Process.Pid
}

// Kill sends SIGKILL and waits for the exit. It does nothing if p is nil or has exited.
func (p *Process) Kill() {
	if p != nil {
		_ = p.Cmd.Process.Kill()
		<-p.Done
	}
}

// Running reports whether the process has been started and has not exited. A paused process is running.
func (p *Process) Running() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// Pause sends SIGSTOP, and returns when all threads of the process have stopped. It must not be paused already.
func (p *Process) Pause() {
	// Both calls fail only if the process has exited, and then it does nothing any more either.
	_ = p.Cmd.Process.Signal(syscall.SIGSTOP)
	_, _ = syscall.Wait4(p.Cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
}

// Resume continues a paused process.
func (p *Process) Resume() { _ = p.Cmd.Process.Signal(syscall.SIGCONT) }

// Stop sends SIGTERM and waits for the exit. It returns [os.ErrProcessDone] if the process had already exited,
// [ErrStopTimeout] after timeout, and an [exec.ExitError] if the exit status is not 0.
func (p *Process) Stop(timeout time.Duration) error {
	if err := p.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		p.Kill()
		return fmt.Errorf("%w: %v", err, p.Cmd.ProcessState)
	}
	select {
	case <-p.Done:
		return p.err
	case <-time.After(timeout):
		p.Kill()
		return ErrStopTimeout
	}
}

// Await calls check, with a pause after each attempt, until it returns nil. It fails if the process exits or ctx ends
// first.
func (p *Process) Await(ctx context.Context, pause time.Duration, check func() error) error {
	var exited error
	err := PollWithPause(ctx, pause, func() error {
		err := check()
		if err != nil && !p.Running() {
			exited = fmt.Errorf("the process exited: %v", p.Cmd.ProcessState)
			return nil
		}
		return err
	})
	return errors.Join(exited, err)
}

// WaitReadyz polls /readyz at httpAddr (host:port) until the status is 200, the process exits or ctx ends.
func (p *Process) WaitReadyz(ctx context.Context, httpAddr string) error {
	if err := p.Await(ctx, 10*time.Millisecond, func() error { return Readyz(httpAddr, time.Second) }); err != nil {
		return fmt.Errorf("stele did not become ready: %w", err)
	}
	return nil
}

// Readyz requests /readyz at httpAddr (host:port) once. It returns nil if the node is ready. If the node responds that
// it is not, the error has the status and the unmet conditions.
func Readyz(httpAddr string, timeout time.Duration) error {
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + httpAddr + "/readyz")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		return nil
	}
	body, _ := io.ReadAll(resp.Body) // the status alone is enough for an error
	return fmt.Errorf("%s: %s", resp.Status, body)
}

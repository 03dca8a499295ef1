package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/stelelog/stele/test/harness/reference"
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
		cmd.SysProcAttr = reference.ChildAttributes()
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

// Kill sends SIGKILL and waits for the exit. It does nothing if p is nil or has exited.
func (p *Process) Kill() {
	if p != nil {
		_ = p.Cmd.Process.Kill()
		<-p.Done
	}
}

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

// WaitReadyz polls /readyz at httpAddr (host:port) until the status is 200, the process exits or ctx ends.
func (p *Process) WaitReadyz(ctx context.Context, httpAddr string) error {
	client := http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for {
		if resp, err := client.Get("http://" + httpAddr + "/readyz"); err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-p.Done:
			return fmt.Errorf("stele exited during startup: %v", p.Cmd.ProcessState)
		case <-ctx.Done():
			return fmt.Errorf("stele was not ready in time: %w", ctx.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

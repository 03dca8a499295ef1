package reference

import "syscall"

// childAttributes makes a child process end with the test that started it.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

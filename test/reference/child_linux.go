package reference

import "syscall"

// ChildAttributes makes a child process end with the test that started it.
func ChildAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

package harness

import "syscall"

// childAttributes returns attributes that kill a child process when its parent exits.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

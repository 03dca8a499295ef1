package reference

import "syscall"

// ChildAttributes returns attributes that kill a child process when its parent exits.
func ChildAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

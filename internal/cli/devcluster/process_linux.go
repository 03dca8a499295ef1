package devcluster

import "syscall"

// processAttributes returns attributes that kill a node when its parent exits and shield it from terminal interrupts.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

package cli

import "syscall"

// devProcess returns attributes that kill a node when its parent exits and shield it from terminal interrupts.
func devProcess() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

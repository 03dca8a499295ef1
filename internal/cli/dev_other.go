//go:build !linux

package cli

import "syscall"

// devProcess returns attributes that shield a node from terminal interrupts.
func devProcess() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

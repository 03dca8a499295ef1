//go:build !linux

package devcluster

import "syscall"

// processAttributes returns attributes that shield a node from terminal interrupts.
func processAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

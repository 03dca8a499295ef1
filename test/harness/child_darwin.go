package harness

import "syscall"

// childAttributes returns nil, because macOS has no parent-death signal.
func childAttributes() *syscall.SysProcAttr { return nil }

package reference

import "syscall"

// ChildAttributes returns nil, because macOS has no parent-death signal.
func ChildAttributes() *syscall.SysProcAttr { return nil }

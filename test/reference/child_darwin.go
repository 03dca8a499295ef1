package reference

import "syscall"

// ChildAttributes returns none: macOS cannot end a child process together with its parent.
func ChildAttributes() *syscall.SysProcAttr { return nil }

package reference

import "syscall"

// childAttributes returns none: macOS cannot end a child process together with its parent.
func childAttributes() *syscall.SysProcAttr { return nil }

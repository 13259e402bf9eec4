package base

import "syscall"

// parentDeathAttr sends a command SIGTERM when this process is killed. The signal follows the
// thread that started the command, so the caller must stay on that thread until the command ends.
func parentDeathAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
}

//go:build !linux

package squashfs

import "syscall"

func listProcessAttrs() []*syscall.SysProcAttr { return []*syscall.SysProcAttr{nil} }

//go:build !linux

package squashfs

import "syscall"

// listProcessAttrs lists the ways to start mksquashfs.
func listProcessAttrs() []*syscall.SysProcAttr { return []*syscall.SysProcAttr{nil} }

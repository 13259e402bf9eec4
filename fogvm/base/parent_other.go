//go:build !linux

package base

import "syscall"

// parentDeathAttr sets nothing: elsewhere, form only checks bases, and builds none.
func parentDeathAttr() *syscall.SysProcAttr { return nil }

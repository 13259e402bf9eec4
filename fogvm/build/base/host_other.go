//go:build !linux

package base

import "syscall"

// Elsewhere, form only checks bases, and builds none.

func bootstrapAttr() *syscall.SysProcAttr { return nil }

func detachMounts(string) error { return nil }

//go:build !unix

package store

import "os"

// tryLockExclusive always succeeds: without flock, other processes cannot be detected.
func tryLockExclusive(*os.File) (bool, error) { return true, nil }

func lockShared(*os.File) error { return nil }

//go:build !linux

package main

import (
	"errors"

	"golang.org/x/sys/unix"
)

// peekPipe needs tee(2), which only Linux has. It succeeds only for a pipe that is empty.
func peekPipe(fd int, _ []byte) (int, error) {
	const fionread = 0x4004667f // on macOS and the BSDs; package unix lacks it
	if unread, err := unix.IoctlGetInt(fd, fionread); err != nil || unread == 0 {
		return 0, err
	}
	return 0, errors.ErrUnsupported
}

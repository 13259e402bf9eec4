package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// peekPipe reads from a pipe without consuming.
func peekPipe(fd int, buf []byte) (int, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer r.Close()
	defer w.Close()
	if n, err := unix.Tee(fd, int(w.Fd()), len(buf), unix.SPLICE_F_NONBLOCK); err != nil || n == 0 {
		return 0, err
	}
	return r.Read(buf)
}

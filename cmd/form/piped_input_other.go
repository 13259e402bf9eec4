//go:build !linux

package main

import "errors"

// peekPipe needs tee(2), which only Linux has.
func peekPipe(int, []byte) (int, error) { return 0, errors.ErrUnsupported }

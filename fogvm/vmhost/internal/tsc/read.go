//go:build amd64 || arm64

package tsc

func read() uint64

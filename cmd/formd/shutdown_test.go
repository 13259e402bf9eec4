package main

import (
	"syscall"
	"testing"
)

func TestAStopNamesItsSignal(t *testing.T) {
	if got := describeStop(&signalError{syscall.SIGHUP}, nil); got != "it received SIGHUP" {
		t.Errorf("got %q", got)
	}
}

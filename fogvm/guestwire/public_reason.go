package guestwire

import (
	"fmt"

	"github.com/formthefog/formation/internal/codes"
)

// A guest's reason may quote its app's output and name its files. Everybody but the owner gets a fixed text instead.

var publicReasons = map[codes.Code]string{
	codes.Other:           "the guest gives its reason only to its owner",
	codes.Starting:        "it is still starting",
	codes.Checking:        "waiting: its check has not passed yet",
	codes.CheckFailed:     "its check fails",
	codes.Completed:       "entrypoint exited with code 0",
	codes.Exited:          "entrypoint exited with an error",
	codes.Killed:          "entrypoint was killed by a signal",
	codes.CouldNotStart:   "entrypoint could not start",
	codes.OutOfMemory:     "out of memory; raise MEM",
	codes.PortInUse:       "a port of the app is in use by another program in the VM",
	codes.PortUnreachable: "an exposed port is unreachable from outside the VM",
	codes.DiskFull:        "a disk is full; delete files, or ship with a larger DISK or VOLUME",
	codes.Conflict:        "the app's data does not fit the files of the new release",
	codes.TaskAbandoned:   ReasonTaskAbandoned,
}

// PublicReason returns the fixed text for a code that an agent reports, and "" for any other code.
func PublicReason(code codes.Code) string { return publicReasons[code] }

// DescribeExit tells the number with which an app has crashed, or returns "" if why has none.
func DescribeExit(why codes.Why) string {
	const signalled = 128
	switch {
	case why.Code == codes.Exited && why.ExitCode > 0:
		return fmt.Sprintf("entrypoint exited with code %d", why.ExitCode)
	case why.Code == codes.Killed && why.ExitCode > signalled:
		return fmt.Sprintf("entrypoint was killed by signal %d", why.ExitCode-signalled)
	}
	return ""
}

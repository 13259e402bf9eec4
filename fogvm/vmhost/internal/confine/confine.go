// Package confine takes privileges away from a process that parses a guest's bytes.
//
// Guarantees, after Process: no thread has a capability or can gain one. The process cannot open,
// create, rename or delete a file, start a program, connect to a unix socket, or signal or trace
// another process. Other processes of its user cannot read its memory or take its descriptors.
//
// Not guaranteed: the process keeps its open descriptors, can use TCP and UDP like any user, and can
// read the size, owner and times of files that its user may look up.
package confine

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Children keeps the programs that the calling thread starts from having capabilities, or gaining
// privileges. If they will change their user, they keep root's capabilities until then. The caller
// must have locked its thread, and must never unlock it.
func Children(changeUser bool) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("set no_new_privs", err)
	}
	header, sets, err := capabilities()
	if err != nil {
		return err
	}
	for i := range sets {
		sets[i].Inheritable = 0
		if !changeUser { // the ambient set is a subset of the inheritable one
			sets[i] = unix.CapUserData{}
		}
	}
	return os.NewSyscallError("capset", unix.Capset(&header, &sets[0]))
}

func capabilities() (header unix.CapUserHeader, sets [2]unix.CapUserData, err error) {
	header.Version = unix.LINUX_CAPABILITY_VERSION_3
	err = unix.Capget(&header, &sets[0])
	return header, sets, os.NewSyscallError("capget", err)
}

// Process confines all threads of this process for good, and makes it die with its parent. With uid 0
// it keeps its user. The parent must have called Children, because a Go program with cgo cannot change
// the capabilities of all its threads.
func Process(uid, gid uint32) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	parent := os.Getppid()
	if uid != 0 {
		if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(gid)), syscall.Setuid(int(uid))); err != nil {
			return fmt.Errorf("become user %d: %w", uid, err)
		}
	}
	if _, sets, err := capabilities(); err != nil {
		return err
	} else if sets != [2]unix.CapUserData{} {
		return fmt.Errorf("user %d still has capabilities; start formd without the secure bit no-setuid-fixup", os.Getuid())
	}
	for _, setting := range [][2]int{
		{unix.PR_SET_DUMPABLE, 0},
		{unix.PR_SET_PDEATHSIG, int(unix.SIGKILL)}, // a change of the user has cleared it
		{unix.PR_SET_NO_NEW_PRIVS, 1},
	} {
		if err := unix.Prctl(setting[0], uintptr(setting[1]), 0, 0, 0); err != nil {
			return fmt.Errorf("prctl %d: %w", setting[0], err)
		}
	}
	if os.Getppid() != parent {
		return errors.New("the parent process has ended")
	}
	return filterSystemCalls()
}

package squashfs

import (
	"os"
	"syscall"
)

// listProcessAttrs lists the ways to start mksquashfs, the best first. Version 4.5.1 ignores
// -root-uid and gives the root folder to the calling user, so it runs as root of a user namespace.
// If those are forbidden, the image differs in that owner, which no guest sees.
func listProcessAttrs() []*syscall.SysProcAttr {
	plain := &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if os.Getuid() == 0 {
		return []*syscall.SysProcAttr{plain}
	}
	return []*syscall.SysProcAttr{{
		Pdeathsig:   syscall.SIGKILL,
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}, plain}
}

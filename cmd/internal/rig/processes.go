package rig

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// FindProcesses returns the other processes with word in their command line that name or have open a file
// below dir. QEMU gets all its files as descriptors. Zombies have no command line.
func FindProcesses(dir, word string) (pids []int, err error) {
	entries, err := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		// A process may exit at any point.
		line, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil || len(line) == 0 || !bytes.Contains(line, []byte(word)) {
			continue
		}
		if bytes.Contains(line, []byte(dir+"/")) || HasOpenFile(pid, dir+"/") {
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// HasOpenFile reports whether a process has a file open whose path starts with prefix.
func HasOpenFile(pid int, prefix string) bool {
	fds, err := filepath.Glob(filepath.Join("/proc", strconv.Itoa(pid), "fd", "*"))
	if err != nil {
		return false
	}
	for _, fd := range fds {
		if to, err := os.Readlink(fd); err == nil && strings.HasPrefix(to, prefix) {
			return true
		}
	}
	return false
}
